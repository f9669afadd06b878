"""
The Temporal and the worker that run in the background for one user, as commands see them.

A supervisor keeps them running. A command finds it by its socket, and starts it where there is none. It runs on while a
command is connected.
"""

from __future__ import annotations

import fcntl
import json
import os
import signal
import socket
import subprocess
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any

from memberflow.client.errors import UNAVAILABLE, USAGE, CommandError
from memberflow.local.processes import start_python

#: The last output of a new supervisor to the command that has started it: it listens.
READY = b"ready\n"
#: Seconds after the last command and the last open change. Then everything ends, unless `memberflow up` started it.
IDLE = 15 * 60
#: The next step where Temporal or the worker has ended.
AGAIN = "run the command again: nothing happens twice"
# Seconds until the supervisor answers a new connection.
_PATIENCE = 10
# Bytes that must be free, for a new database of Temporal and for its next steps.
_ROOM = 5_000_000


class Background:
    """A command's connection to the supervisor."""

    def __init__(self, folder: Path, connection: socket.socket, info: dict[str, Any]) -> None:
        self.folder = folder
        self.connection = connection
        #: The supervisor's process ID, its addresses, and the options with which it was started.
        self.info = info

    def use(self) -> None:
        """Lets this process find its Temporal as a configured one."""
        os.environ["TEMPORAL_ADDRESS"] = self.info["address"]

    def keep(self) -> None:
        """Lets everything run until `memberflow down`."""
        self.connection.sendall(b"keep")

    def stop(self) -> None:
        """Ends everything. Returns when all processes have ended."""
        with suppress(OSError):
            self.connection.sendall(b"stop")
            while self.connection.recv(4096):
                pass

    def kill(self) -> None:
        """Ends everything at once, without care for its data."""
        with suppress(ProcessLookupError):
            os.kill(self.info["pid"], signal.SIGKILL)
        with (self.folder / "up.lock").open() as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)  # free when the last process has ended

    def end(self) -> CommandError | None:
        """Why the supervisor has ended, with DONE where somebody stopped it. None while it runs."""
        try:
            return _reason(self.connection.recv(65536, socket.MSG_PEEK | socket.MSG_DONTWAIT))
        except BlockingIOError:
            return None
        except ConnectionError:
            return _reason(b"")


def find(folder: Path) -> Background | None:
    """The connection to the supervisor of this folder. None where none runs."""
    connection = socket.socket(socket.AF_UNIX)
    connection.settimeout(_PATIENCE)
    with suppress(OSError):
        connection.connect(str(folder / "up.sock"))
        if info := connection.makefile("rb").readline():
            connection.settimeout(None)
            return Background(folder, connection, json.loads(info))
    connection.close()
    return None


def start(
    folder: Path, clusters_file: Path, port: int | None = None, ui_port: int | None = None, idle: float = IDLE
) -> Background:
    """
    The connection to the supervisor of this folder, which is started where none runs.

    `port`: where Temporal is open to the whole machine. None: nowhere. `ui_port`: None for any port.
    Raises CommandError with the reason when it can't begin.
    """
    check_folder(folder)
    options = {"clusters_file": str(clusters_file.absolute()), "port": port, "ui_port": ui_port, "idle": idle}
    while (found := find(folder)) is None:
        launch(folder, options)
    return found


def check_folder(folder: Path) -> None:
    """Raises CommandError with USAGE where Temporal could not write its data, as on a full disk."""
    try:
        folder.mkdir(parents=True, exist_ok=True)
        folder.chmod(0o700)
        with TemporaryFile(dir=folder) as file:
            file.write(bytes(_ROOM))
    except OSError as error:
        hint = "free some space, or name another folder in XDG_STATE_HOME. Open changes are in this one"
        raise CommandError(USAGE, f"{folder} can't be written: {error.strerror}", hint) from error


def launch(folder: Path, options: dict[str, Any]) -> None:
    """
    Starts a supervisor. Returns when it listens, or when another one does.

    Raises CommandError with its reason when it can't begin.
    """
    command = ("-m", "memberflow.local.supervisor", str(folder), json.dumps(options))
    nothing = subprocess.DEVNULL
    process = start_python(*command, stdin=nothing, stdout=nothing, stderr=subprocess.PIPE)
    assert process.stderr
    with process.stderr as words:  # it closes them when it listens
        said = words.read()
    if not said.endswith(READY):
        process.wait()
        raise _reason(said)


def _reason(said: bytes) -> CommandError:
    """The error in the last line that a supervisor said."""
    last = said.decode(errors="replace").strip().rpartition("\n")[2]
    try:
        return CommandError(*json.loads(last))
    except ValueError:
        killed = CommandError(UNAVAILABLE, "the Temporal and the worker of this machine were killed", AGAIN)
        return CommandError(UNAVAILABLE, last) if last else killed
