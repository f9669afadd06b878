"""Runs CLI commands in subprocesses, and polls for conditions."""

from __future__ import annotations

import ctypes
import json
import multiprocessing.connection
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from multiprocessing.context import ForkServerProcess
from pathlib import Path
from threading import Lock
from types import ModuleType
from typing import Any

from memberflow import cli, client
from memberflow.__main__ import main


def eventually(condition: Callable[[], Any], what: str, timeout: float = 60.0, pause: float = 0.2) -> Any:
    """Poll `condition` and return its first truthy value. After `timeout` seconds, fail with the description `what`."""
    deadline = time.monotonic() + timeout
    while True:
        if value := condition():
            return value
        assert time.monotonic() < deadline, f"waited {timeout} s for: {what}"
        time.sleep(pause)


@dataclass
class CommandResult:
    """The exit code and output of a finished command."""

    code: int
    stdout: str
    stderr: str

    @property
    def json(self) -> dict[str, Any]:
        """The parsed standard output of a command that was run with `--json`."""
        return json.loads(self.stdout)

    def __str__(self) -> str:
        return f"exit {self.code}\nstdout: {self.stdout}\nstderr: {self.stderr}"


def run_in_shell(env: dict[str, str], command: str) -> CommandResult:
    """Run a shell command that calls `memberflow`. It has no controlling terminal."""
    script = f'memberflow() {{ {shlex.quote(sys.executable)} -m memberflow "$@"; }}; {command}'
    result = subprocess.run(
        ["sh", "-c", script], env=env, capture_output=True, text=True, timeout=120, check=False, start_new_session=True
    )
    return CommandResult(result.returncode, result.stdout, result.stderr)


def _modules(package: ModuleType) -> list[str]:
    """Return the names of a package's modules, which commands import lazily."""
    directory = Path(package.__path__[0])
    paths = (path.relative_to(directory.parents[1]).with_suffix("") for path in directory.rglob("[a-z]*.py"))
    return [".".join(path.parts) for path in paths]


# Starting an interpreter and importing the SDK takes seconds on a busy machine, which is longer than the window in
# which many tests need a command to run. Commands are therefore forked from a process that has imported everything.
multiprocessing.set_forkserver_preload(["memberflow.__main__", *_modules(client), *_modules(cli)])


class _ForkedCommand(ForkServerProcess):
    """A forked CLI process that implements the required subset of `subprocess.Popen`."""

    # `start` polls every child. If two threads read one child's exit code at once, the loser records 255.
    _exit_code_lock = Lock()

    def __init__(self, env: dict[str, str], args: tuple[str, ...], out: Path, err: Path) -> None:
        super().__init__(daemon=True)
        self._invocation = (env, args, out, err)
        with self._exit_code_lock:
            self.start()

    def run(self) -> None:
        env, args, out, err = self._invocation
        os.environ.clear()
        os.environ.update(env)
        for path, descriptor in ((out, 1), (err, 2)):
            os.dup2(os.open(path, os.O_WRONLY), descriptor)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        sys.argv = ["memberflow", *args]
        try:
            main()
        except SystemExit as error:
            # Run the normal interpreter shutdown, which `multiprocessing` would skip.
            ctypes.pythonapi.Py_Exit(int(error.code or 0))

    def poll(self) -> int | None:
        with self._exit_code_lock:
            return self.exitcode

    def wait(self, timeout: float | None = None) -> int:
        multiprocessing.connection.wait([self.sentinel], timeout)
        if (code := self.poll()) is None:
            raise subprocess.TimeoutExpired("memberflow", timeout or 0)
        return code

    def send_signal(self, number: int) -> None:
        os.kill(self.pid, number)


class Command:
    """A running `memberflow` command. With `interpreter`, it runs in a new interpreter, as for users, but slower."""

    def __init__(self, env: dict[str, str], *args: str, interpreter: bool = False) -> None:
        self._folder = Path(tempfile.mkdtemp(prefix="memberflow-test-"))
        self._out, self._err = self._folder / "stdout", self._folder / "stderr"
        with self._out.open("w") as out, self._err.open("w") as err:
            self._process = (
                subprocess.Popen([sys.executable, "-m", "memberflow", *args], env=env, stdout=out, stderr=err)
                if interpreter
                else _ForkedCommand(env, args, self._out, self._err)
            )

    def wait(self, timeout: float = 120) -> CommandResult:
        try:
            code = self._process.wait(timeout)
        except subprocess.TimeoutExpired:
            self._process.kill()
            raise AssertionError(f"the command did not exit within {timeout} s: {self.stderr_so_far()}") from None
        return CommandResult(code, self._out.read_text(), self.stderr_so_far())

    def stderr_so_far(self) -> str:
        """Return the standard error output so far."""
        return self._err.read_text()

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def discard(self) -> None:
        """Kill the command and delete its output files."""
        self.kill()
        shutil.rmtree(self._folder)

    def send_signal(self, number: int) -> None:
        self._process.send_signal(number)

    def interrupt(self) -> None:
        self.send_signal(signal.SIGINT)

    def is_running(self) -> bool:
        return self._process.poll() is None
