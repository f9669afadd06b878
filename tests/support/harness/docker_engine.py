"""Provides a Docker engine for the tests: the host's, or a private dockerd."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from docker import DockerClient
from docker.errors import DockerException

from memberflow.local.processes import ChildProcess
from support.harness.etcd_tools import skip_unavailable

DEFAULT_ADDRESS = "unix:///var/run/docker.sock"
_PATH = os.pathsep.join([os.environ.get("PATH", ""), "/usr/sbin", "/sbin"])


@contextmanager
def docker_engine() -> Iterator[str]:
    """Yield the address of a local engine. A private engine is stopped when the block exits."""
    if address := host_engine():
        yield address
        return
    engine = PrivateEngine()
    try:
        yield engine.address
    finally:
        engine.stop()


def host_engine() -> str | None:
    """Return the address of the engine that `docker` would use, or None if it is unreachable or remote."""
    address = os.environ.get("DOCKER_HOST") or DEFAULT_ADDRESS
    # The engine must be local, because containers mount files from this machine.
    with suppress(DockerException), closing(DockerClient(address)) as client:
        if client.info()["Name"] == socket.gethostname():
            return address
    return None


class PrivateEngine:
    """A dockerd on a private socket. It creates no default bridge, and does not touch iptables or IP forwarding."""

    def __init__(self) -> None:
        binary = shutil.which("dockerd", path=_PATH)
        if not binary or os.geteuid() != 0:
            reason = "dockerd isn't installed" if not binary else "dockerd needs root"
            skip_unavailable(f"no Docker engine is reachable, and {reason}")
        # Socket paths are limited to 108 characters.
        self.directory = Path(tempfile.mkdtemp(prefix="memberflow-docker-", dir="/tmp"))
        self.address = f"unix://{self.directory}/docker.sock"
        self._daemon = ChildProcess(
            self._command(binary), self.directory / "dockerd.log", {**os.environ, "PATH": _PATH}
        )
        self._wait()

    def _command(self, binary: str) -> list[str]:
        folder = self.directory
        (folder / "daemon.json").write_text("{}")
        command = [
            *(binary, f"--config-file={folder}/daemon.json", f"--pidfile={folder}/pid", f"--host={self.address}"),
            *(f"--data-root={folder}/data", f"--exec-root={folder}/exec"),
            f"--containerd-namespace=memberflow-{os.getpid()}",
            # An existing bridge is preserved only if it is named: `none` would delete docker0.
            f"--bridge={'docker0' if Path('/sys/class/net/docker0').exists() else 'none'}",
            *("--iptables=false", "--ip6tables=false", "--ip-forward=false"),
        ]
        # Linux may schedule each session as a group (see sched(7)), and every etcd on the host has its own session. In
        # Docker's default cgroup, all containers together would have the CPU weight of one of those. With systemd,
        # Docker may use its systemd driver, which accepts only a slice as the parent.
        if not Path("/run/systemd/system").exists():
            command.append("--cgroup-parent=/")
        return command

    def _wait(self) -> None:
        deadline = time.monotonic() + 60
        while not self._responds():
            if self._daemon.exit_code() is not None or time.monotonic() > deadline:
                log = self._daemon.last_lines()
                self.stop()
                skip_unavailable(f"dockerd failed to start:\n{log}")
            time.sleep(0.1)

    def _responds(self) -> bool:
        with suppress(DockerException), closing(DockerClient(self.address)) as client:
            return bool(client.ping())
        return False

    def stop(self) -> None:
        """Stop dockerd and its containerd, and delete their data."""
        self._daemon.terminate(timeout=20)
        mounts = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines()]
        for mount in reversed([m for m in mounts if m.startswith(f"{self.directory}/")]):
            subprocess.run(["umount", mount], check=False)
        shutil.rmtree(self.directory, ignore_errors=True)
