"""
Members that may still have a call without an answer.

A frozen member keeps a request in its socket buffer. No raft log has it, so an entry that commits at another leader
proves nothing about it. Once thawed, the member reads the request and forwards it. So it must be heard, or be gone.
"""

from __future__ import annotations

from dataclasses import dataclass

from memberflow.membership.model import ClusterStatus
from memberflow.membership.names import is_loopback

#: Seconds for which a member must be heard, in every look, before the requests that it had are done. All late effects
#: that were measured came within 0.07 s of the thaw. A member that follows a leader proposes or forwards at once.
DRAIN_PERIOD = 2.0


@dataclass(frozen=True)
class Recipient:
    """A voter that may still have a call."""

    id: str
    #: Its name and ID, for a person.
    label: str
    #: The client URLs at which it answered as itself. Nothing else is evidence of its process.
    urls: tuple[str, ...] = ()


def possible_recipients(before: ClusterStatus, receiver: str, leaving: str = "") -> tuple[Recipient, ...]:
    """
    The voters that may have a call: its receiver, and any other that may have led since then.

    `before`: the look before the call. A voter that was silent then can't have led. `leaving`: the member that the call
    removes, which is not asked for anything.
    """
    found = [m for m in before.voters if m.id != leaving and (m.id in before.statuses or m.id == receiver)]
    return tuple(Recipient(m.id, m.label, before.statuses[m.id].urls if m.id in before.statuses else ()) for m in found)


def all_voters_as_recipients(status: ClusterStatus) -> tuple[Recipient, ...]:
    """Every voter, where it is not known who was sent a call. A silent one is looked for where it advertises itself."""
    return tuple(
        Recipient(m.id, m.label, own.urls if own else tuple(url for url in m.client_urls if not is_loopback(url)))
        for m in status.voters
        for own in [status.statuses.get(m.id)]
    )


def is_responsive(member_id: str, status: ClusterStatus) -> bool:
    """Whether the member answered this look itself and follows the leader, so that it holds no request back."""
    return member_id in status.statuses and any(m.id == member_id for m in status.live_voters)
