"""Simulates network partitions between members by controlling how they resolve each other's names."""

from __future__ import annotations

import shlex
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from support.faults.throttle import Throttle
from support.harness.mount_namespace import unshare_mount

# Nothing listens on this address, so connections are refused immediately.
_REFUSING_ADDRESS = "127.255.255.1"
# Connections to this address hang, as they do behind a firewall that drops packets.
_BLACKHOLE_ADDRESS = "127.255.255.2"
# In seconds (`cacheMaxAge` in Go's net/hosts.go).
_HOSTS_CACHE_TTL = 5.1


class Hosts:
    """
    Gives each member its own `/etc/hosts`, in a mount namespace that lives as long as its process.

    Go rereads the file within 5 s. Established connections are not affected by changes to it.
    """

    def __init__(self, folder: Path) -> None:
        self._unshare = unshare_mount()
        self._folder = folder
        self._names: list[str] = []
        self._cut: set[tuple[str, str]] = set()
        self._partition_address = _REFUSING_ADDRESS
        self._written_at = 0.0

    def url(self, name: str, port: int) -> str:
        """Return a member's peer URL."""
        return f"http://{name}.test:{port}"

    def wrap(self, name: str, binary: Path, small: Path | None = None) -> Path:
        """Return a script that runs `binary` as the named member. `small` is a directory to mount on a 4 MB disk."""
        self._names.append(name)
        self._folder.mkdir(parents=True, exist_ok=True)
        self._write()
        steps = [f"mount --bind {shlex.quote(str(self._file(name)))} /etc/hosts"]
        if small:
            folder = shlex.quote(str(small))
            steps.append(f"mkdir -p -m 700 {folder} && mount -t tmpfs -o size=4m,mode=700 tmpfs {folder}")
        steps.append(f'exec {shlex.quote(str(binary))} "$@"')
        program = self._folder / name
        command = shlex.join([*self._unshare, "sh", "-c", " && ".join(steps), "sh"])
        program.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        program.chmod(0o755)
        return program

    def cut(self, *pairs: tuple[str, str]) -> None:
        """Prevent the first member of each pair from dialing the second."""
        self._cut |= set(pairs)
        self._write()

    @contextmanager
    def blackholed(self, port: int) -> Iterator[None]:
        """Make blocked connections to `port` hang instead of being refused, until the block exits."""
        self._partition_address = _BLACKHOLE_ADDRESS
        # Fill the only slot of the accept queue, so that the kernel drops all further connection attempts.
        with (
            socket.create_server((_BLACKHOLE_ADDRESS, port), backlog=0),
            socket.create_connection((_BLACKHOLE_ADDRESS, port)),
        ):
            yield

    @contextmanager
    def throttled(self, ports: list[int], rate: int) -> Iterator[list[Throttle]]:
        """Let blocked connections to `ports` through at `rate` bytes per second, until the block exits."""
        with ExitStack() as stack:
            yield [stack.enter_context(closing(Throttle(port, rate, self._partition_address))) for port in ports]

    def wait_until_read(self) -> None:
        """Wait until every running member resolves names by the current files. Nothing shows when that is."""
        time.sleep(max(0.0, self._written_at + _HOSTS_CACHE_TTL - time.monotonic()))

    def cut_both_ways(self, one: str, *others: str) -> None:
        self.cut(*((one, other) for other in others), *((other, one) for other in others))

    def reconnect(self, *names: str) -> None:
        """Restore connectivity among the named members."""
        self._cut = {pair for pair in self._cut if not set(pair) <= set(names)}
        self._write()

    def _file(self, name: str) -> Path:
        return self._folder / f"{name}.hosts"

    def _write(self) -> None:
        """Rewrite the bind-mounted files in place. Each member also has a `.new.test` name, which is never blocked."""
        self._written_at = time.monotonic()
        for member in self._names:
            lines = [
                f"{self._partition_address if (member, name) in self._cut else '127.0.0.1'} {name}.test"
                for name in self._names
            ]
            lines += [f"127.0.0.1 {name}.new.test" for name in self._names]
            self._file(member).write_text("\n".join(["127.0.0.1 localhost", *lines, ""]))
