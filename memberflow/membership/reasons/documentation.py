"""References to the documentation. It is not installed with the program, so hints name a page instead of a file."""

from __future__ import annotations

from enum import Enum

from memberflow.membership.reasons.failures import Failure

RUNBOOK = "Runbook"


class Section(Enum):
    """A section that a hint refers to: the title of its page, and its heading. A test checks that both exist."""

    BEFORE_REPLACING_ALL = ("Updating etcd clients", "Before you replace every member")
    FROM_HTTP_TO_HTTPS = ("Maintenance", "From http to https")
    DATA_DIVERGED = (RUNBOOK, Failure.DATA_DIVERGED.value)
    DATABASE_FULL = (RUNBOOK, "The database is full (NOSPACE)")
    ETCD_ERRORS = (RUNBOOK, "Error messages from etcd and kubeadm")
    LAST_SURVIVOR = (RUNBOOK, "Recover from the last surviving voter")
    NEW_MEMBER_UNREACHABLE = (RUNBOOK, Failure.NEW_MEMBER_UNREACHABLE.value)
    VERSION_GAP = ("etcd versions", "Do not skip a minor version")
    VOTERS_EXIT = (RUNBOOK, "The voters exit after a learner is added")

    def __str__(self) -> str:
        page, heading = self.value
        return f'"{heading}" on the page "{page}" of memberflow\'s documentation'


# The failures that take more explaining than their hint has room for.
_IN_RUNBOOK = {
    Failure.ZOMBIE_MEMBER,
    Failure.UNSUPPORTED_PEER_URL,
    Failure.CORRUPT_ALARM,
    Failure.DATA_DIVERGED,
    Failure.TOO_FEW_VOTERS,
    Failure.MEMBER_STATE_UNKNOWN,
    Failure.NEW_MEMBER_UNREACHABLE,
    Failure.SPLIT_VIEW,
    Failure.IN_DOUBT,
    Failure.WRONG_CLUSTER,
}


def runbook_heading(failure: str) -> str | None:
    """Return the heading of the runbook's section for a failure, if any. Codes that are not a `Failure` share one."""
    if failure not in set(Failure):
        return "Other errors"
    return str(failure) if failure in _IN_RUNBOOK else None
