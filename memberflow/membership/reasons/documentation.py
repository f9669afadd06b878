"""References to the documentation. It is not installed with the program, so hints name a page instead of a file."""

from __future__ import annotations

from enum import Enum

from memberflow.membership.reasons.failures import Failure

RUNBOOK = "Runbook"


class Section(Enum):
    """A section that a hint refers to: the title of its page, and its heading. A test checks that both exist."""

    BEFORE_REPLACING_ALL = ("Updating etcd clients", "Before you replace every member")
    AFTER_REPLACING_ONE = ("Updating etcd clients", "After you replace or remove one member")
    FROM_HTTP_TO_HTTPS = ("Maintenance", "From http to https")
    DATA_DIVERGED = (RUNBOOK, Failure.DATA_DIVERGED.value)
    DATABASE_FULL = (RUNBOOK, "The database is full (NOSPACE)")
    LAST_SURVIVOR = (RUNBOOK, "Recover from the last surviving voter")

    def __str__(self) -> str:
        page, heading = self.value
        return f'"{heading}" on the page "{page}" of memberflow\'s documentation'


def runbook_heading(failure: str) -> str:
    """Return the heading of the runbook's section for a failure. Codes that are not a `Failure` share one section."""
    return str(failure) if failure in set(Failure) else "Other errors"
