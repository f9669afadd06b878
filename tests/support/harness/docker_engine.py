"""A Docker engine for the tests: the one of this machine, or a dockerd of our own."""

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

from memberflow.local.processes import Child
from support.harness.etcd_tools import unavailable

USUAL = "unix:///var/run/docker.sock"
_PATH = os.pathsep.join([os.environ.get("PATH", ""), "/usr/sbin", "/sbin"])


@contextmanager
def docker_engine() -> Iterator[str]:
    """The address of an engine on this machine. One of our own ends with the block."""
    if usual := usual_engine():
        yield usual
        return
    own = OwnEngine()
    try:
        yield own.address
    finally:
        own.stop()


def usual_engine() -> str | None:
    """The address of the engine that a `docker` command here would use, if it answers and runs on this machine."""
    address = os.environ.get("DOCKER_HOST") or USUAL
    # Containers mount files of this machine.
    with suppress(DockerException), closing(DockerClient(address)) as client:
        if client.info()["Name"] == socket.gethostname():
            return address
    return None


class OwnEngine:
    """A dockerd on a socket of its own. It has no default bridge, and leaves iptables and forwarding alone."""

    def __init__(self) -> None:
        binary = shutil.which("dockerd", path=_PATH)
        if not binary or os.geteuid() != 0:
            why = "dockerd isn't installed" if not binary else "dockerd needs root"
            unavailable(f"no Docker engine answers here, and {why}")
        # A socket's path has at most 108 characters.
        self.folder = Path(tempfile.mkdtemp(prefix="memberflow-docker-", dir="/tmp"))
        self.address = f"unix://{self.folder}/docker.sock"
        self._daemon = Child(self._command(binary), self.folder / "dockerd.log", {**os.environ, "PATH": _PATH})
        self._wait()

    def _command(self, binary: str) -> list[str]:
        folder = self.folder
        (folder / "daemon.json").write_text("{}")
        return [
            *(binary, f"--config-file={folder}/daemon.json", f"--pidfile={folder}/pid", f"--host={self.address}"),
            *(f"--data-root={folder}/data", f"--exec-root={folder}/exec"),
            f"--containerd-namespace=memberflow-{os.getpid()}",
            # A bridge that is there already is left alone only when it is named: `none` would delete docker0.
            f"--bridge={'docker0' if Path('/sys/class/net/docker0').exists() else 'none'}",
            *("--iptables=false", "--ip6tables=false", "--ip-forward=false"),
        ]

    def _wait(self) -> None:
        deadline = time.monotonic() + 60
        while not self._answers():
            if self._daemon.exit_code() is not None or time.monotonic() > deadline:
                log = self._daemon.last_lines()
                self.stop()
                unavailable(f"dockerd does not start here:\n{log}")
            time.sleep(0.1)

    def _answers(self) -> bool:
        with suppress(DockerException), closing(DockerClient(self.address)) as client:
            return bool(client.ping())
        return False

    def stop(self) -> None:
        """Ends it, its containerd included, and removes all it had."""
        self._daemon.end(patience=20)
        mounts = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines()]
        for mount in reversed([m for m in mounts if m.startswith(f"{self.folder}/")]):
            subprocess.run(["umount", mount], check=False)
        shutil.rmtree(self.folder, ignore_errors=True)
