"""Members that find each other by name, so that a test decides who can dial whom."""

from __future__ import annotations

import shlex
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

# Nobody listens there, so a connection is refused at once.
_NOWHERE = "127.255.255.1"
# A connection there is neither accepted nor refused, as behind a firewall that drops packets.
_SILENT = "127.255.255.2"


class Hosts:
    """
    An `/etc/hosts` of its own for each member, in a mount namespace that ends with the member's process. It needs root.

    Go reads the file again after 5 s at most. A connection that is there outlasts every change of it.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._names: list[str] = []
        self._cut: set[tuple[str, str]] = set()
        self._away = _NOWHERE

    def url(self, name: str, port: int) -> str:
        """The peer URL of a member."""
        return f"http://{name}.test:{port}"

    def wrap(self, name: str, binary: Path, small: Path | None = None) -> Path:
        """A program that runs this binary as the named member. `small`: a folder of it on a disk of 4 MB."""
        self._names.append(name)
        self._folder.mkdir(parents=True, exist_ok=True)
        self._write()
        steps = [f"mount --bind {shlex.quote(str(self._file(name)))} /etc/hosts"]
        if small:
            folder = shlex.quote(str(small))
            steps.append(f"mkdir -p -m 700 {folder} && mount -t tmpfs -o size=4m,mode=700 tmpfs {folder}")
        steps.append(f'exec {shlex.quote(str(binary))} "$@"')
        program = self._folder / name
        program.write_text(f'#!/bin/sh\nexec unshare --mount sh -c {shlex.quote(" && ".join(steps))} sh "$@"\n')
        program.chmod(0o755)
        return program

    def cut(self, *pairs: tuple[str, str]) -> None:
        """From now on, the first member of each pair can't dial the second."""
        self._cut |= set(pairs)
        self._write()

    @contextmanager
    def swallowing(self, port: int) -> Iterator[None]:
        """In this block, a member that is cut off from another one at this port gets no answer."""
        self._away = _SILENT
        # Its queue has one place. The system drops all others that want to connect.
        with socket.create_server((_SILENT, port), backlog=0), socket.create_connection((_SILENT, port)):
            yield

    def cut_both_ways(self, one: str, *others: str) -> None:
        self.cut(*((one, other) for other in others), *((other, one) for other in others))

    def mend(self, *names: str) -> None:
        """These members reach each other again."""
        self._cut = {pair for pair in self._cut if not set(pair) <= set(names)}
        self._write()

    def _file(self, name: str) -> Path:
        return self._folder / f"{name}.hosts"

    def _write(self) -> None:
        """Into the same files, since those are mounted. Each member also has a new address, which nothing cuts."""
        for own in self._names:
            rows = [f"{self._away if (own, name) in self._cut else '127.0.0.1'} {name}.test" for name in self._names]
            rows += [f"127.0.0.1 {name}.new.test" for name in self._names]
            self._file(own).write_text("\n".join(["127.0.0.1 localhost", *rows, ""]))
