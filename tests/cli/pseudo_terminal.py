"""Runs commands on a pseudo-terminal, and reconstructs what the user sees."""

from __future__ import annotations

import fcntl
import os
import pty
import re
import struct
import subprocess
import sys
import termios
from contextlib import suppress
from pathlib import Path
from threading import Thread

from support.harness.command import eventually

COLUMNS = 80
ESCAPE_SEQUENCE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")
_CURSOR_UP, _ERASE_LINE = "\x1b[1A", "\x1b[2K"


class Terminal:
    """An 80-column pseudo-terminal that records everything written to it."""

    def __init__(self):
        self._controller, self.device = pty.openpty()
        fcntl.ioctl(self.device, termios.TIOCSWINSZ, struct.pack("HHHH", 40, COLUMNS, 0, 0))
        self.path = Path(os.ttyname(self.device))
        self._output = b""
        self._reader = Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self):
        with suppress(OSError):  # the last writer has closed the terminal
            while data := os.read(self._controller, 4096):
                self._output += data

    @property
    def output(self):
        """The raw output so far, including escape sequences and lines that were erased later."""
        return self._output.decode(errors="replace").replace("\r\n", "\n")

    @property
    def screen(self):
        """The text that is visible now."""
        lines, row = [""], 0
        for token in re.split(f"(\n|{ESCAPE_SEQUENCE.pattern})", self.output):
            if token == "\n":
                row += 1
                lines += [""] * (row + 1 - len(lines))
            elif token == _CURSOR_UP:
                row -= 1
            elif token == _ERASE_LINE:
                lines[row] = ""
            elif not ESCAPE_SEQUENCE.fullmatch(token):
                lines[row] += token.replace("\r", "")
        return "\n".join(lines)

    def type(self, text):
        os.write(self._controller, text.encode())

    def close(self):
        """Wait until every writer has exited, and release the terminal."""
        os.close(self.device)
        self._reader.join()
        os.close(self._controller)


class InteractiveCommand:
    """
    A `memberflow` command with a controlling terminal, as if typed into a shell.

    `stdin` is piped in, if given. `redirection` is in the shell's syntax, such as "2>log".
    """

    def __init__(self, env, *args, cwd=None, stdin=None, redirection=""):
        self.terminal = Terminal()
        env = {key: value for key, value in env.items() if key not in ("COLUMNS", "LINES")} | {"TERM": "xterm"}
        # A session leader acquires a controlling terminal by opening it.
        launcher = ["sh", "-c", f'true <>"$0"; exec "$@" {redirection}', self.terminal.path]
        self._process = subprocess.Popen(
            [*launcher, sys.executable, "-m", "memberflow", *args],
            env=env,
            cwd=cwd,
            stdin=self.terminal.device if stdin is None else subprocess.PIPE,
            stdout=self.terminal.device,
            stderr=self.terminal.device,
            start_new_session=True,
        )
        if stdin is not None:
            with self._process.stdin as pipe:
                pipe.write(stdin.encode())
        self._is_closed = False

    def wait_for_text(self, text):
        """Wait until the text has been written to the terminal. Fail at once if the command exits without it."""
        eventually(lambda: text in self.terminal.output or self._process.poll() is not None, repr(text), pause=0.05)
        if text not in self.terminal.output:
            self.close()
        assert text in self.terminal.output, self.terminal.screen

    def wait(self, timeout=60):
        """Wait for the command to exit, and return its exit code and the final screen."""
        try:
            self._process.wait(timeout)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"the command did not exit within {timeout} s:\n{self.terminal.screen}") from None
        finally:
            self.close()
        return self._process.returncode, self.terminal.screen

    def close(self):
        """Kill the command if it is still running, and release its terminal."""
        if not self._is_closed:
            self._is_closed = True
            self._process.kill()
            self._process.wait()
            self.terminal.close()


def without_sync_details(text):
    """Remove the detail lines below the sync step, which depend on when the command happens to poll."""
    return re.sub(r"(?m)^(\[\d/\d\] Syncing .*\n)(?: {6}.*\n)*", r"\1", text)
