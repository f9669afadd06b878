"""Payloads and deadlines for the cluster lock, which lets only one change at a time mutate a cluster."""

from __future__ import annotations

from dataclasses import dataclass

#: A mutation activity sends its request within this many seconds, or not at all.
SEND_TIMEOUT = 8.0
#: The timeout of that request, in seconds.
MUTATION_RPC_TIMEOUT = 10.0
#: This many seconds after a change is terminated, none of its mutations can reach etcd anymore.
MUTATION_TIMEOUT = SEND_TIMEOUT + MUTATION_RPC_TIMEOUT


@dataclass(frozen=True)
class LockState:
    """The state of a cluster lock."""

    #: The workflow ID of the change that holds the lock. None if no change holds it.
    holder: str | None = None
    #: True if the last holder or its lock was ended externally, so one of its requests may still reach etcd.
    in_grace_period: bool = False

    @property
    def is_free(self) -> bool:
        return not (self.holder or self.in_grace_period)


@dataclass(frozen=True)
class ChangeRun:
    """Identifies one workflow run of a change."""

    workflow_id: str
    run_id: str


@dataclass(frozen=True, order=True)
class LockWaiter:
    """A change that is queued for the cluster lock. Waiters sort by the time at which they were queued."""

    #: When the change was queued, as a Unix time in seconds.
    since: float
    cluster: str
    workflow_id: str
    #: The run ID of the lock workflow that this change last released. That run may not have closed yet.
    released_run_id: str | None = None
