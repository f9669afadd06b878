"""Reads the resource usage of a process from /proc."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

_TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")


@dataclass(frozen=True)
class Usage:
    #: CPU time since the process started.
    cpu_seconds: float
    megabytes: float
    threads: int
    #: Open file descriptors, including sockets.
    open_files: int


def read_usage(pid: int) -> Usage:
    """Return the usage of one process, excluding its children."""
    directory = Path("/proc") / str(pid)
    # The process name is in parentheses, and may contain spaces.
    stat_fields = (directory / "stat").read_text().rpartition(")")[2].split()
    status = dict(line.split(":", 1) for line in (directory / "status").read_text().splitlines())
    return Usage(
        cpu_seconds=(int(stat_fields[11]) + int(stat_fields[12])) / _TICKS_PER_SECOND,
        megabytes=int(status["VmRSS"].split()[0]) / 1024,
        threads=int(status["Threads"]),
        open_files=len(list((directory / "fd").iterdir())),
    )
