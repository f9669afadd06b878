"""
The CLI's side of the per-user supervisor, which runs the local Temporal dev server and a worker in the background.

A command finds the supervisor through its Unix socket, and starts one if none is running. The supervisor does not shut
down for idleness while a command is connected.
"""

from __future__ import annotations

import errno
import fcntl
import json
import os
import signal
import socket
import subprocess
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryFile
from typing import TypedDict

from memberflow.client.errors import UNAVAILABLE, USAGE, CommandError
from memberflow.local.processes import start_python

#: The last line that a new supervisor writes to the command that started it, once it is listening.
READY = b"ready\n"
#: Seconds without a command or an open change after which the supervisor exits, unless `memberflow up` started it.
IDLE_TIMEOUT = 15 * 60
#: The hint after Temporal or the worker has exited.
RETRY_HINT = "run the command again; it is safe to re-run"
# Seconds to wait for the supervisor to respond on a new connection.
_CONNECT_TIMEOUT = 10
# Enough disk space for a new Temporal database and its first writes.
_MIN_FREE_BYTES = 5_000_000


class SupervisorOptions(TypedDict):
    """What a command passes to a new supervisor, as JSON. See `start`."""

    #: The absolute paths of the clusters file and of the Temporal CLI.
    clusters_file: str
    temporal_cli: str
    port: int | None
    ui_port: int | None
    #: The idle timeout, in seconds.
    idle: float


class SupervisorInfo(SupervisorOptions):
    """What a supervisor tells each command that connects, as JSON."""

    pid: int
    task_queue: str
    #: Temporal's address, such as "unix:/path/temporal.sock".
    address: str
    #: The URL of the UI, with its secret host name.
    ui: str
    #: Whether Temporal runs in a network namespace of its own.
    isolated: bool


class SupervisorConnection:
    """A command's connection to the supervisor."""

    def __init__(self, directory: Path, connection: socket.socket, info: SupervisorInfo) -> None:
        self.directory = directory
        self.connection = connection
        self.info = info

    def export_address(self) -> None:
        """Point this process at the local Temporal dev server by setting TEMPORAL_ADDRESS."""
        os.environ["TEMPORAL_ADDRESS"] = self.info["address"]

    def keep_running(self) -> None:
        """Disable the idle timeout, so that everything runs until `memberflow down`."""
        self.connection.sendall(b"keep")

    def stop(self) -> None:
        """Shut down gracefully, and wait until all processes have exited."""
        with suppress(OSError):
            self.connection.sendall(b"stop")
            while self.connection.recv(4096):
                pass

    def kill(self) -> None:
        """Kill all processes immediately, without regard for their data."""
        with suppress(ProcessLookupError):
            os.kill(self.info["pid"], signal.SIGKILL)
        with (self.directory / "up.lock").open() as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)  # released when the last process exits

    def exit_reason(self) -> CommandError | None:
        """Return why the supervisor exited, or None while it is running. The exit code is DONE after a clean stop."""
        try:
            return _parse_error(self.connection.recv(65536, socket.MSG_PEEK | socket.MSG_DONTWAIT))
        except BlockingIOError:
            return None
        except ConnectionError:
            return _parse_error(b"")


def find(directory: Path) -> SupervisorConnection | None:
    """Connect to the supervisor for this state directory. Return None if none is running."""
    connection = socket.socket(socket.AF_UNIX)
    connection.settimeout(_CONNECT_TIMEOUT)
    with suppress(OSError):
        connection.connect(str(directory / "up.sock"))
        if info := connection.makefile("rb").readline():
            connection.settimeout(None)
            return SupervisorConnection(directory, connection, json.loads(info))
    connection.close()
    return None


def start(
    directory: Path,
    clusters_file: Path,
    report: Callable[[str], None],
    port: int | None = None,
    ui_port: int | None = None,
    idle: float = IDLE_TIMEOUT,
) -> SupervisorConnection:
    """
    Connect to the supervisor for this state directory, starting one if necessary.

    If `port` is given, Temporal also listens there, for every user of the machine. If `ui_port` is None, any free port
    may be used. `idle` is the idle timeout in seconds. `report` receives progress messages if the Temporal CLI has to
    be fetched. Raises CommandError if that fails, or if the supervisor cannot start.
    """
    from memberflow.local.programs import find_program
    from memberflow.local.temporal_server import required_temporal

    check_state_directory(directory)
    while (supervisor := find(directory)) is None:
        temporal_cli = find_program(required_temporal(directory), report)
        options = SupervisorOptions(
            clusters_file=str(clusters_file.absolute()),
            temporal_cli=str(temporal_cli),
            port=port,
            ui_port=ui_port,
            idle=idle,
        )
        launch(directory, options)
    return supervisor


def check_state_directory(directory: Path) -> None:
    """Raise CommandError (USAGE) if Temporal could not write to the state directory, for example on a full disk."""
    try:
        directory.mkdir(parents=True, exist_ok=True)
        directory.chmod(0o700)
        with TemporaryFile(dir=directory) as file:
            file.write(bytes(_MIN_FREE_BYTES))
    except OSError as error:
        hint = "set XDG_STATE_HOME to another directory (open changes stay in this one)"
        if isinstance(error, PermissionError):
            hint = f"make yourself its owner, or {hint}"
        elif error.errno in (errno.ENOSPC, errno.EDQUOT):
            hint = f"free up disk space, or {hint}"
        raise CommandError(USAGE, f"cannot write to {directory}: {error.strerror}", hint) from error


def launch(directory: Path, options: SupervisorOptions) -> None:
    """
    Start a supervisor, and wait until it or a concurrently started one is listening.

    Raises CommandError with the supervisor's error if it cannot start.
    """
    command = ("-m", "memberflow.local.supervisor", str(directory), json.dumps(options))
    devnull = subprocess.DEVNULL
    process = start_python(*command, stdin=devnull, stdout=devnull, stderr=subprocess.PIPE)
    assert process.stderr
    with process.stderr as stderr:  # the supervisor closes it once it is listening
        output = stderr.read()
    if not output.endswith(READY):
        process.wait()
        raise _parse_error(output)


def _parse_error(output: bytes) -> CommandError:
    """Parse the error in the last line of a supervisor's output."""
    last_line = output.decode(errors="replace").strip().rpartition("\n")[2]
    try:
        return CommandError(*json.loads(last_line))
    except ValueError:
        if last_line:
            return CommandError(UNAVAILABLE, last_line)
        return CommandError(UNAVAILABLE, "the local Temporal dev server and worker were killed", RETRY_HINT)
