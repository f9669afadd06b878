"""Child processes, and free ports for them."""

from __future__ import annotations

import os
import secrets
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from threading import Lock, Thread
from typing import Any

_EPHEMERAL_RANGE_FILE = Path("/proc/sys/net/ipv4/ip_local_port_range")
_DEFAULT_EPHEMERAL_RANGE = (32768, 60999)
# Lower ports are commonly used by databases and other services.
_MIN_PORT = 15000
_BLOCK_SIZE = 50


def claimed_ports(first_block: int) -> Iterator[int]:
    """
    Yield ports outside the kernel's ephemeral range, each at most once.

    An ephemeral port could be taken by any outgoing connection between being chosen and being used. Outside that range,
    the only competitors are other processes that call this function. Each process therefore claims whole blocks of
    ports, starting at `first_block`. It holds a block for its lifetime by binding the block's first port over UDP,
    which only one process can do.
    """
    low, high = _DEFAULT_EPHEMERAL_RANGE
    with suppress(OSError):
        low, high = (int(end) for end in _EPHEMERAL_RANGE_FILE.read_text().split())
    ports = [*range(_MIN_PORT, low), *range(high + 1, 65536)]
    if not ports:
        ports = list(range(1024, 65536))
    blocks = [ports[first : first + _BLOCK_SIZE] for first in range(0, len(ports), _BLOCK_SIZE)]
    first_block %= len(blocks)
    for block in blocks[first_block:] + blocks[:first_block]:
        claim = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        try:
            claim.bind(("127.0.0.1", block[0]))
        except OSError:
            claim.close()
            continue
        claim.detach()  # stays open until the process exits
        yield from block


_candidate_ports = claimed_ports(secrets.randbelow(1 << 16))
_port_lock = Lock()


def free_port() -> int:
    """Return a loopback port that is currently unused. Thread-safe, and never returns the same port twice."""
    with _port_lock:
        for port in _candidate_ports:
            with socket.socket() as probe, suppress(OSError):
                probe.bind(("127.0.0.1", port))
                return port
    raise OSError("no free port is available")


def clean_environment() -> dict[str, str]:
    """Return this process's environment without the Temporal, memberflow and etcd variables."""
    return {k: v for k, v in os.environ.items() if not k.startswith(("TEMPORAL_", "MEMBERFLOW_", "ETCD_"))}


def isolated_environment(home: Path) -> dict[str, str]:
    """
    Return an environment in which the Temporal CLI finds none of the user's settings, which are for other servers.

    The CLI reads TEMPORAL_* variables, profiles under XDG_CONFIG_HOME or HOME, and an older env file under HOME. It
    also needs USER and HOME, which an arbitrary container UID may lack. `home` need not exist.
    """
    overrides = {"HOME": str(home), "XDG_CONFIG_HOME": str(home / ".config")}
    return {"USER": str(os.getuid()), **clean_environment(), **overrides}


def start_python(
    *arguments: str, prefix: Sequence[str] = (), env: dict[str, str] | None = None, **options: Any
) -> subprocess.Popen[bytes]:
    """
    Start Python with these arguments in a new session. All of memberflow's Python subprocesses are started this way.

    The child imports memberflow from the same location as this process, even from a self-contained executable, and
    imports nothing from the working directory. `prefix` is a wrapper command. `env` is the complete environment, and
    defaults to this process's.
    """
    env = dict(os.environ if env is None else env)
    path = [str(Path(__file__).parents[2])]
    if inherited := env.get("PYTHONPATH"):
        path.append(inherited)
    env |= {"PYTHONPATH": os.pathsep.join(path), "PYTHONSAFEPATH": "1"}
    return subprocess.Popen([*prefix, sys.executable, *arguments], env=env, start_new_session=True, **options)


def exit_with_parent() -> None:
    """Kill this process group when stdin is closed, which happens when the parent process exits."""

    def wait() -> None:
        os.read(0, 1)
        os.killpg(0, signal.SIGKILL)

    Thread(target=wait, daemon=True).start()


def ignore_interrupts() -> None:
    """Ignore Ctrl-C from now on, so that a second one cannot interrupt the shutdown of child processes."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)


class ChildProcess:
    """A child process that logs to a file. It runs in its own session, so Ctrl-C reaches only the parent."""

    def __init__(self, command: Sequence[str], log: Path, env: dict[str, str] | None = None) -> None:
        """Start `command`. `env` is the complete environment, and defaults to this process's."""
        self.log = log
        with log.open("ab") as log_file:
            self._process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log_file,
                stderr=subprocess.STDOUT,
                env=env,
                start_new_session=True,
            )

    @property
    def pid(self) -> int:
        return self._process.pid

    def exit_code(self) -> int | None:
        """Return the exit code, which is the negated signal number if it was killed, or None while it is running."""
        return self._process.poll()

    def send(self, signum: signal.Signals) -> None:
        """Send a signal, unless the process has already exited."""
        if self.exit_code() is None:
            self._process.send_signal(signum)

    def wait(self, timeout: float) -> int:
        """Wait for the process to exit, and return its exit code. Raises subprocess.TimeoutExpired."""
        return self._process.wait(timeout)

    def kill(self) -> None:
        """Kill the process with SIGKILL, which simulates a power failure."""
        self.send(signal.SIGKILL)
        self.wait(5)

    def terminate(self, timeout: float = 5.0) -> None:
        """Send SIGTERM, and kill the process if it has not exited after `timeout` seconds."""
        self.send(signal.SIGCONT)
        self.send(signal.SIGTERM)
        try:
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(timeout)
        finally:  # also on a second Ctrl-C
            self._process.kill()
            self._process.wait()

    def last_lines(self, count: int = 5) -> str:
        """Return the last lines of the log, for use in an error message."""
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-count:])
