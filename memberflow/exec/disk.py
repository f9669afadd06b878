"""What a member has on disk. Every restart imports this module, so it must not import anything slow."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple


@dataclass(frozen=True)
class Disk:
    """The files in a member's data directory and WAL directory that determine how it may start."""

    has_wal: bool = False
    has_db: bool = False
    #: Whether the WAL directory contains the bootstrap marker.
    has_marker: bool = False

    @property
    def has_data(self) -> bool:
        """Whether etcd can restart from this disk. With only one of the two files, it panics or never serves."""
        return self.has_wal and self.has_db

    @property
    def is_empty(self) -> bool:
        return not self.has_wal and not self.has_db


@dataclass(frozen=True)
class FreeSpace:
    """The bytes that are available to a member."""

    data: int
    #: None if the WAL directory is on the same file system as the data directory.
    wal: int | None = None


@dataclass(frozen=True)
class Identity:
    """Whose data a WAL holds. The IDs are lowercase hex without padding."""

    cluster_id: str
    member_id: str


class RunRef(NamedTuple):
    """A run of a change in Temporal, as the join record names it."""

    workflow_id: str
    #: Empty for the latest run.
    run_id: str = ""


@dataclass(frozen=True)
class Paths:
    """The paths that hints name."""

    data_dir: str = ""
    marker: str = ""
    join_record: str = ""
