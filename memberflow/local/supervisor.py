"""
The supervisor behind `memberflow up`, which keeps the local Temporal dev server and a worker running for one user.

A command is waiting while it starts, so it imports little and launches the slowest process, the worker, first.
"""

from __future__ import annotations

import asyncio
import fcntl
import json
import math
import os
import secrets
import signal
import socket
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

from memberflow.client.errors import DONE, FAILED, UNAVAILABLE, USAGE, CommandError
from memberflow.local.background import READY, RETRY_HINT, SupervisorInfo, SupervisorOptions, find
from memberflow.local.processes import isolated_environment, start_python
from memberflow.local.temporal_server import LOG_PREFIX, SQLITE_CORRUPTION_CODES, quarantine_database
from memberflow.settings import task_queue

# Exit codes after which a restart would not help. A process that was killed is restarted, and so is a worker that lost
# its connection to Temporal.
_FATAL_EXIT_CODES = {"worker": (FAILED, USAGE), "temporal": (FAILED,)}
_DEFAULT_UI_PORT = 8233
# All times are in seconds.
_RESTART_DELAY = 1.0
_IDLE_CHECK_INTERVAL = 60.0
# How long a process gets to exit after SIGTERM. The worker first completes any mutation in flight.
_SHUTDOWN_TIMEOUT = 40.0
# Long enough for all processes of a previous supervisor to exit.
_LOCK_TIMEOUT = 2 * _SHUTDOWN_TIMEOUT + 10
_WORKER_SCRIPT = """
from memberflow.local.processes import exit_with_parent
exit_with_parent()
from worker import main
main()
"""
# Brings up the loopback interface, which is down in a new network namespace, and then execs its arguments. The numbers
# are SIOCSIFFLAGS and IFF_UP.
_ENABLE_LOOPBACK_SCRIPT = """
import fcntl, os, socket, struct, sys
fcntl.ioctl(socket.socket(), 0x8914, struct.pack("16sh14x", b"lo", 1))
os.execvp(sys.argv[1], sys.argv[1:])
"""


class Supervisor:
    """Manages the Temporal and worker processes, and serves the commands that are connected as clients."""

    def __init__(self, directory: Path, lock: int, options: SupervisorOptions) -> None:
        """Open the listeners. Raises CommandError (USAGE) if one cannot be opened."""
        self.directory = directory
        self.log = directory / "up.log"
        #: For each process, the size of the log in bytes when it was last started.
        self.log_offsets: dict[str, int] = {}
        # Every child inherits the lock, so no other supervisor can start until all of them have exited.
        self.lock = lock
        self.idle_timeout = options["idle"]
        self.listener = _unix_listener(directory / "up.sock")
        ui = _port_listener(options["ui_port"] or _DEFAULT_UI_PORT, or_any=not options["ui_port"])
        # The listeners that the proxy inherits. It expects the UI's first, followed by Temporal's.
        self.proxy_listeners = [ui, _unix_listener(directory / "temporal.sock")]
        if options["port"]:
            self.proxy_listeners.append(_port_listener(options["port"]))
        self.info: SupervisorInfo = {
            **options,
            "pid": os.getpid(),
            "task_queue": task_queue(),
            "address": f"unix:{directory / 'temporal.sock'}",
            "ui": f"http://{secrets.token_hex(10)}.localhost:{ui.getsockname()[1]}",
            "isolated": False,  # `run` finds out, before any command can connect
        }
        #: The command prefix that isolates Temporal. `run` looks for one once the worker is starting.
        self.netns_prefix: list[str] = []
        self.clients: set[asyncio.StreamWriter] = set()
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.stopped = asyncio.Event()
        #: The monotonic time at which a client last connected or disconnected.
        self.last_activity = time.monotonic()

    async def run(self) -> CommandError:
        """
        Run until a stop request, a fatal process error or the idle timeout. Shut down, and return the reason.

        If a supervising task raises an exception, shut down in the same way, and then raise it.
        """
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, self.stopped.set)
        self._start("worker")
        self.netns_prefix = _netns_prefix()
        self.info["isolated"] = bool(self.netns_prefix)
        self._start("temporal")
        server = await asyncio.start_unix_server(self._serve, sock=self.listener)
        exit_conditions = (
            self._supervise("worker"),
            self._supervise("temporal"),
            self._until_stopped(),
            self._until_idle(),
        )
        done, _ = await asyncio.wait([*map(asyncio.create_task, exit_conditions)], return_when=asyncio.FIRST_COMPLETED)
        server.close()
        task = done.pop()
        if error := task.exception():
            message = f"the local Temporal dev server and worker stopped after an error: {error}"
            reason = CommandError(UNAVAILABLE, message, RETRY_HINT)
        else:
            reason = task.result()
        for client in self.clients:
            client.write(json.dumps([reason.exit_code, reason.message, reason.hint]).encode())
        for process in self.processes.values():  # the worker first, so that it can report a mutation in flight
            _terminate(process)
        os.close(self.lock)  # release the lock before clients see their connections close
        return task.result()  # an exception reaches the log only now, because the disk may be full

    async def _serve(self, reader: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        self.clients.add(client)
        self.last_activity = time.monotonic()
        client.write(json.dumps(self.info).encode() + b"\n")
        # This task is cancelled at shutdown. Python 3.11 logs a traceback for a handler that ends as cancelled.
        with suppress(ConnectionError, asyncio.CancelledError):
            while request := await reader.read(16):
                self.idle_timeout = math.inf  # both `keep` and `stop` disable the idle timeout
                if request == b"stop":
                    self.stopped.set()
        self.clients.discard(client)
        self.last_activity = time.monotonic()
        client.close()

    def _start(self, name: str) -> None:
        """Start the named process. It exits with the supervisor, because its stdin is closed then."""
        self.log_offsets[name] = self.log.stat().st_size
        env = {**os.environ, "TEMPORAL_ADDRESS": self.info["address"]}
        self.processes[name] = self._start_worker(env) if name == "worker" else self._start_temporal(env)

    def _start_worker(self, env: dict[str, str]) -> subprocess.Popen[bytes]:
        env = {**env, "MEMBERFLOW_CLUSTERS": self.info["clusters_file"]}
        return start_python("-c", _WORKER_SCRIPT, env=env, stdin=subprocess.PIPE, pass_fds=[self.lock])

    def _start_temporal(self, env: dict[str, str]) -> subprocess.Popen[bytes]:
        listeners = [listener.fileno() for listener in self.proxy_listeners]
        # Passed in the environment, because command-line arguments are visible to every user of the machine.
        options = json.dumps({**self.info, "directory": str(self.directory), "listeners": listeners})
        return start_python(
            "-m",
            "memberflow.local.proxy",
            prefix=self.netns_prefix,
            env={**env, "PROXY": options},
            stdin=subprocess.PIPE,
            pass_fds=[self.lock, *listeners],
        )

    async def _supervise(self, name: str) -> CommandError:
        """Restart the named process whenever it exits. After a fatal exit code, return its error instead."""
        while True:
            process = self.processes[name]
            code = await asyncio.to_thread(process.wait)
            if code in _FATAL_EXIT_CODES[name]:
                return self._fatal_error(name, code)
            print(f"{name} exited with code {code}; restarting", flush=True)
            await asyncio.sleep(_RESTART_DELAY)
            _terminate(process)
            self._start(name)

    def _fatal_error(self, name: str, code: int) -> CommandError:
        """Return the error for a fatal process exit, and quarantine Temporal's database if it is corrupt."""
        log = self.log.read_bytes()[self.log_offsets[name] :].decode(errors="replace")
        message, hint = _last_error(log, name)
        hint = hint or f"check the log: {self.log}"
        if name == "worker":
            return CommandError(USAGE if code == USAGE else UNAVAILABLE, message, hint)
        cause = message.rpartition(": ")[2]  # Go wraps the root cause in the names of the server's components
        if cause.endswith(SQLITE_CORRUPTION_CODES):
            quarantine = quarantine_database(self.directory)
            message = f"the local Temporal database was corrupt and has been moved to {quarantine}: {cause}"
            return CommandError(UNAVAILABLE, message, RETRY_HINT)
        return CommandError(UNAVAILABLE, f"cannot start the local Temporal dev server: {cause}", hint)

    async def _until_stopped(self) -> CommandError:
        await self.stopped.wait()
        return CommandError(DONE, "the local Temporal dev server and worker were stopped", RETRY_HINT)

    async def _until_idle(self) -> CommandError:
        while True:
            await asyncio.sleep(min(self.idle_timeout, _IDLE_CHECK_INTERVAL))
            last_activity = self.last_activity
            was_recently_used = time.monotonic() < last_activity + self.idle_timeout
            if self.clients or was_recently_used:
                continue
            if await asyncio.to_thread(self._has_open_changes):
                continue
            if self.last_activity == last_activity:  # no client connected in the meantime
                message = "the local Temporal dev server and worker stopped after being idle"
                return CommandError(DONE, message, RETRY_HINT)

    def _has_open_changes(self) -> bool:
        """Return whether a change is open or has closed recently. Also return True if Temporal does not respond."""
        cutoff = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - self.idle_timeout))
        query = f"WorkflowType != 'ClusterLock' AND (CloseTime IS NULL OR CloseTime > '{cutoff}')"
        command = [self.info["temporal_cli"], "workflow", "count", "--query", query, "--address", self.info["address"]]
        env = isolated_environment(self.directory)
        try:
            result = subprocess.run(command, env=env, capture_output=True, timeout=30, check=False)
        except (OSError, subprocess.TimeoutExpired) as error:  # the cache may have been cleared
            print(f"cannot check for open changes, so the dev server keeps running: {error}", flush=True)
            return True
        return result.stdout.strip() != b"Total: 0"


def main() -> None:
    """Run the supervisor. Exit immediately if another one is already serving this state directory."""
    directory = Path(sys.argv[1])
    options = json.loads(sys.argv[2])
    os.umask(0o077)
    try:
        lock = _acquire_lock(directory)
        supervisor = Supervisor(directory, lock, options) if lock else None
    except CommandError as error:
        sys.exit(json.dumps([error.exit_code, error.message, error.hint]))
    sys.stderr.buffer.write(READY)
    sys.stderr.flush()
    if supervisor:
        _log_to(directory / "up.log")
        asyncio.run(supervisor.run())


def _last_error(log: str, name: str) -> tuple[str, str | None]:
    """
    Return the message and the hint of the named process's last error in the shared log.

    Both processes print "Error: <message>", and the worker may follow it with "Next: <hint>". Temporal's lines are
    recognized by LOG_PREFIX. If the process printed no error, its last line is used as the message.
    """
    all_lines = log.strip().splitlines() or [""]
    if name == "temporal":
        lines = [line.removeprefix(LOG_PREFIX) for line in all_lines if line.startswith(LOG_PREFIX)]
    else:
        lines = [line for line in all_lines if not line.startswith(LOG_PREFIX)]
    hint = None
    for line in reversed(lines):
        if line.startswith("Next: "):
            hint = line.removeprefix("Next: ")
        elif line.startswith("Error: "):
            return line.removeprefix("Error: "), hint
    return (lines or all_lines)[-1], None  # if the proxy itself crashed, its traceback has no prefix


def _acquire_lock(directory: Path) -> int | None:
    """
    Lock the state directory and return the lock's file descriptor, or None if a running supervisor holds the lock.

    The lock file contains the host name, because several machines may share a home directory. Raises CommandError if
    the lock stays held by another machine, or by processes that do not exit.
    """
    path = directory / "up.lock"
    hostname = socket.gethostname()
    started_at = time.monotonic()
    lock = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    while True:
        with suppress(BlockingIOError):
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            os.ftruncate(lock, 0)
            os.write(lock, hostname.encode())
            os.fsync(lock)
            return lock
        if find(directory):
            return None  # the connection closes when this process exits
        owner = path.read_text()
        # On this machine, a previous supervisor may still be shutting down. If the file names another machine, wait
        # only long enough for a new owner to write its name.
        timeout = _LOCK_TIMEOUT if owner == hostname else 1
        if time.monotonic() > started_at + timeout:
            hint = "run the command on that machine, or set XDG_STATE_HOME to a directory that is not shared"
            raise CommandError(UNAVAILABLE, f"{directory} is in use by memberflow on {owner}", hint)
        time.sleep(0.05)


def _log_to(path: Path) -> None:
    """Redirect the output of this process and its children to `path`. The previous log is kept as `<path>.1`."""
    with suppress(FileNotFoundError):
        os.replace(path, f"{path}.1")
    log = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    os.dup2(log, 1)
    os.dup2(log, 2)


def _unix_listener(path: Path) -> socket.socket:
    """Listen on a Unix socket. Raises CommandError (USAGE) on failure."""
    path.unlink(missing_ok=True)  # stale, since this process holds the lock
    listener = socket.socket(socket.AF_UNIX)
    try:
        listener.bind(str(path))
        path.chmod(0o600)
    except OSError as error:
        hint = "set XDG_STATE_HOME to a shorter path"  # the limit is 107 bytes on Linux, 103 on macOS
        raise CommandError(USAGE, f"cannot listen on {path}: {error}", hint) from error
    listener.listen()
    return listener


def _port_listener(port: int, *, or_any: bool = False) -> socket.socket:
    """Listen on a loopback port, or with `or_any` on a free one if it is taken. Raises CommandError (USAGE)."""
    try:
        listener = socket.create_server(("127.0.0.1", port))
    except OSError as error:
        if or_any:
            return _port_listener(0)
        raise CommandError(USAGE, f"cannot listen on port {port}: {error.strerror}") from error
    return listener


def _netns_prefix() -> list[str]:
    """Return the command prefix that creates a network namespace, or an empty list if that is not permitted."""
    for option in ("-n", "-Urn"):
        prefix = ["unshare", option, sys.executable, "-ISc", _ENABLE_LOOPBACK_SCRIPT]
        with suppress(OSError):
            if subprocess.run([*prefix, "true"], stderr=subprocess.DEVNULL, check=False).returncode == 0:
                return prefix
    return []


def _terminate(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    with suppress(subprocess.TimeoutExpired):
        process.wait(_SHUTDOWN_TIMEOUT)
    with suppress(OSError):
        os.killpg(process.pid, signal.SIGKILL)  # also kill its children


if __name__ == "__main__":
    main()
