"""
The supervisor behind `memberflow up`: it keeps Temporal and a worker running for one user.

A command waits for it. So it imports little, and starts the worker first, which takes longest.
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
from typing import Any

from memberflow.client.errors import DONE, FAILED, UNAVAILABLE, USAGE, CommandError
from memberflow.local.background import AGAIN, READY, find
from memberflow.local.processes import clean_environment, start_python
from memberflow.local.temporal_server import DAMAGED, set_aside, temporal_cli
from memberflow.settings import task_queue

# Exit codes after which a new start would not help. A process that was killed starts again, and so does a worker that
# has lost Temporal.
_FINAL = {"worker": (FAILED, USAGE), "temporal": (FAILED,)}
# Seconds before a new start, and between two questions whether a change is open.
_PAUSE = 1.0
_ASK = 60.0
# Seconds that a process has to end after SIGTERM: a worker first ends the act that is under way.
_GRACE = 40.0
# Seconds in which all processes of an earlier supervisor have ended.
_ENDING = 2 * _GRACE + 10
_WORKER = """
from memberflow.local.processes import end_with_parent
end_with_parent()
from worker import main
main()
"""
# Brings up the loopback interface, which is down in a new network namespace, and becomes another program. The numbers
# are SIOCSIFFLAGS and IFF_UP.
_WITH_LOOPBACK = """
import fcntl, os, socket, struct, sys
fcntl.ioctl(socket.socket(), 0x8914, struct.pack("16sh14x", b"lo", 1))
os.execvp(sys.argv[1], sys.argv[1:])
"""


class Supervisor:
    """Temporal, a worker, and the clients: the commands that are connected."""

    def __init__(self, folder: Path, lock: int, options: dict[str, Any]) -> None:
        """Opens the listeners. Raises CommandError with USAGE where one can't be opened."""
        self.folder, self.log = folder, folder / "up.log"
        #: The size of the log in bytes when each process was last started.
        self.logged: dict[str, int] = {}
        # Each process inherits the lock: no other supervisor begins before all of them have ended.
        self.lock = lock
        self.idle = options["idle"]
        self.listener = _unix_listener(folder / "up.sock")
        ui = _port_listener(options["ui_port"] or 8233, or_any=not options["ui_port"])
        # The listeners that lead to Temporal and its UI. That of the UI comes first.
        self.proxied = [ui, _unix_listener(folder / "temporal.sock")]
        if options["port"]:
            self.proxied.append(_port_listener(options["port"]))
        self.info = {
            **options,
            "pid": os.getpid(),
            "task_queue": task_queue(),
            "address": f"unix:{folder / 'temporal.sock'}",
            "ui": f"http://{secrets.token_hex(10)}.localhost:{ui.getsockname()[1]}",
        }
        self.clients: set[asyncio.StreamWriter] = set()
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.stopped = asyncio.Event()
        #: When a client came or went, on the monotonic clock.
        self.used = time.monotonic()

    async def run(self) -> CommandError:
        """Returns why everything ends: a client asked for it, a process can't go on, or nothing needs it any more."""
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, self.stopped.set)
        self._start("worker")
        self.network = _own_network()
        self.info["isolated"] = bool(self.network)
        self._start("temporal")
        server = await asyncio.start_unix_server(self._serve, sock=self.listener)
        ends = (self._keep("worker"), self._keep("temporal"), self._until_stopped(), self._until_unused())
        done, _ = await asyncio.wait([*map(asyncio.create_task, ends)], return_when=asyncio.FIRST_COMPLETED)
        server.close()
        reason = done.pop().result()
        for client in self.clients:
            client.write(json.dumps([reason.code, reason.message, reason.hint]).encode())
        for process in self.processes.values():  # the worker first: the act that is under way is reported
            _end(process)
        os.close(self.lock)  # before a client sees the end of its connection
        return reason

    async def _serve(self, reader: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        self.clients.add(client)
        self.used = time.monotonic()
        client.write(json.dumps(self.info).encode() + b"\n")
        with suppress(ConnectionError):
            while word := await reader.read(16):
                self.idle = math.inf  # `keep`
                if word == b"stop":
                    self.stopped.set()
        self.clients.discard(client)
        self.used = time.monotonic()
        client.close()

    def _start(self, name: str) -> None:
        """Starts a process. It ends with this one, since its standard input ends then."""
        env = {**os.environ, "TEMPORAL_ADDRESS": self.info["address"]}
        if name == "worker":
            arguments, prefix, files = ("-c", _WORKER), [], []
            env["MEMBERFLOW_CLUSTERS"] = self.info["clusters_file"]
        else:
            arguments, prefix = ("-m", "memberflow.local.proxy"), self.network
            files = [each.fileno() for each in self.proxied]
            # Not as an argument: every user of the machine can read those.
            env["PROXY"] = json.dumps({**self.info, "folder": str(self.folder), "listeners": files})
        self.logged[name] = self.log.stat().st_size
        self.processes[name] = start_python(
            *arguments, prefix=prefix, env=env, stdin=subprocess.PIPE, pass_fds=[self.lock, *files]
        )

    async def _keep(self, name: str) -> CommandError:
        """Starts the process again whenever it was killed. Returns why it can't go on."""
        while True:
            process = self.processes[name]
            code = await asyncio.to_thread(process.wait)
            if code in _FINAL[name]:
                return self._why_ended(name, code)
            print(f"the {name} ended (exit code {code}), and starts again", flush=True)
            await asyncio.sleep(_PAUSE)
            _end(process)
            self._start(name)

    def _why_ended(self, name: str, code: int) -> CommandError:
        """Why a process can't go on: its last error in the log, or otherwise the last line."""
        text = self.log.read_bytes()[self.logged[name] :].decode(errors="replace").strip()
        _, found, words = text.rpartition({"worker": "memberflow: ", "temporal": "Error: "}[name])
        told, _, rest = (words if found else text.rpartition("\n")[2]).partition("\nNext: ")
        message = told.partition("\n")[0]  # Temporal may have written a line meanwhile
        hint = rest.partition("\n")[0] or f"read its log: {self.log}"
        if name == "worker":
            return CommandError(USAGE if code == USAGE else UNAVAILABLE, message, hint)
        reason = message.rpartition(": ")[2]  # behind the names of the server's parts
        if reason.endswith(DAMAGED):
            kept = set_aside(self.folder)
            return CommandError(UNAVAILABLE, f"Temporal's data was damaged: {reason}. It is set aside in {kept}", AGAIN)
        return CommandError(UNAVAILABLE, f"Temporal can't start: {reason}", hint)

    async def _until_stopped(self) -> CommandError:
        await self.stopped.wait()
        return CommandError(DONE, "the Temporal and the worker of this machine were stopped", AGAIN)

    async def _until_unused(self) -> CommandError:
        while True:
            await asyncio.sleep(min(self.idle, _ASK))
            used = self.used
            if self.clients or time.monotonic() < used + self.idle or await asyncio.to_thread(self._has_open_changes):
                continue
            if self.used == used:  # no client came meanwhile
                return CommandError(DONE, "the Temporal and the worker of this machine were not needed any more", AGAIN)

    def _has_open_changes(self) -> bool:
        """Whether a change is open, or was open lately. True as well when Temporal does not answer."""
        lately = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - self.idle))
        query = f"WorkflowType != 'ClusterLock' AND (CloseTime IS NULL OR CloseTime > '{lately}')"
        count = [temporal_cli(), "workflow", "count", "--query", query, "--address", self.info["address"]]
        with suppress(subprocess.TimeoutExpired):
            ran = subprocess.run(count, env=clean_environment(), capture_output=True, timeout=30, check=False)
            return ran.stdout.strip() != b"Total: 0"
        return True


def main() -> None:
    """Runs until nothing needs it any more. Ends at once when another supervisor answers in this folder."""
    folder, options = Path(sys.argv[1]), json.loads(sys.argv[2])
    os.umask(0o077)
    try:
        lock = _lock(folder)
        supervisor = Supervisor(folder, lock, options) if lock else None
    except CommandError as error:
        sys.exit(json.dumps([error.code, error.message, error.hint]))
    sys.stderr.buffer.write(READY)
    sys.stderr.flush()
    if supervisor:
        _log_to(folder / "up.log")
        asyncio.run(supervisor.run())


def _lock(folder: Path) -> int | None:
    """
    An open file with the lock of the folder. None when another supervisor has it, and answers.

    The file has the name of the machine, since several may share a home. Raises CommandError where another one has it.
    """
    path, here, began = folder / "up.lock", socket.gethostname(), time.monotonic()
    lock = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    while True:
        with suppress(BlockingIOError):
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            os.ftruncate(lock, 0)
            os.write(lock, here.encode())
            os.fsync(lock)
            return lock
        if find(folder):
            return None  # this process ends, and the connection with it
        owner = path.read_text()
        # The processes of an earlier supervisor here may be about to end. Elsewhere only the name may be a moment late.
        if time.monotonic() > began + (_ENDING if owner == here else 1):
            hint = "run the command there, or name a folder of this machine alone in XDG_STATE_HOME"
            raise CommandError(UNAVAILABLE, f"{folder} is in use by memberflow on the machine {owner}", hint)
        time.sleep(0.05)


def _log_to(path: Path) -> None:
    """Sends the output of this process and of its children to a file. The log of the run before is kept beside it."""
    with suppress(FileNotFoundError):
        os.replace(path, f"{path}.1")
    log = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    os.dup2(log, 1)
    os.dup2(log, 2)


def _unix_listener(path: Path) -> socket.socket:
    """Listens at a Unix socket. Raises CommandError with USAGE where it can't."""
    path.unlink(missing_ok=True)  # of an earlier process: this one has the lock
    listener = socket.socket(socket.AF_UNIX)
    try:
        listener.bind(str(path))
        path.chmod(0o600)
    except OSError as error:
        hint = "name a folder with a shorter path in XDG_STATE_HOME"  # 107 bytes on Linux, 103 on macOS
        raise CommandError(USAGE, f"no socket can be opened at {path}: {error}", hint) from error
    listener.listen()
    return listener


def _port_listener(port: int, *, or_any: bool = False) -> socket.socket:
    """Listens at a port of this machine. `or_any`: at another one where it is taken. Raises CommandError with USAGE."""
    try:
        listener = socket.create_server(("127.0.0.1", port))
    except OSError as error:
        if or_any:
            return _port_listener(0)
        raise CommandError(USAGE, f"port {port} of this machine cannot be used: {error.strerror}") from error
    return listener


def _own_network() -> list[str]:
    """The words before a command that give it a network of its own. Empty where the system has none for this user."""
    for option in ("-n", "-Urn"):
        words = ["unshare", option, sys.executable, "-ISc", _WITH_LOOPBACK]
        with suppress(OSError):
            if subprocess.run([*words, "true"], stderr=subprocess.DEVNULL, check=False).returncode == 0:
                return words
    return []


def _end(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    with suppress(subprocess.TimeoutExpired):
        process.wait(_GRACE)
    with suppress(OSError):
        os.killpg(process.pid, signal.SIGKILL)  # its own children


if __name__ == "__main__":
    main()
