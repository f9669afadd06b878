"""The turn of a cluster: the change that may act on it now."""

from __future__ import annotations

from dataclasses import dataclass

# Seconds. An act sends its call within the first limit or never. That call ends within the second.
SEND_DEADLINE = 8.0
REQUEST_DEADLINE = 10.0
# After so many seconds, no act of a change that is gone can still reach etcd.
MUTATION_DEADLINE = SEND_DEADLINE + REQUEST_DEADLINE


@dataclass(frozen=True)
class LockState:
    """Whose turn it is."""

    #: The workflow ID of the change that has the turn. Empty: none has it.
    holder: str | None = None
    #: The last holder, or its turn, was ended from outside. So a call of it may still arrive.
    in_grace_period: bool = False

    @property
    def is_free(self) -> bool:
        return not (self.holder or self.in_grace_period)


@dataclass(frozen=True)
class ChangeRun:
    """One run of a change."""

    workflow_id: str
    run_id: str


@dataclass(frozen=True, order=True)
class LockWaiter:
    """A change that waits for the turn of its cluster. They are sorted by the time since when they wait."""

    #: Seconds since the epoch.
    since: float
    cluster: str
    workflow_id: str
    #: The run of the turn that the change has left. It may take a moment to close.
    released_run_id: str | None = None
