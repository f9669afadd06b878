"""A member that has joined in place of a change's new member. The advice to wipe that machine would destroy it."""

from __future__ import annotations

from collections.abc import Collection

from memberflow.membership.model.status import ClusterStatus, Member, has_never_started
from memberflow.membership.names import is_same_host


def find_later_member(
    status: ClusterStatus, name: str, peer_urls: tuple[str, ...], own_ids: Collection[str | None]
) -> Member | None:
    """Return a member that has started with this name or one of these peer URLs. `own_ids` are the change's members."""
    for member in (*status.voters, *status.learners):
        if member.id in own_ids or has_never_started(status, member):
            continue
        if is_same_host(member.name, name) or member in status.members_at(peer_urls):
            return member
    return None


def hint_for_later_member(member: Member) -> str:
    return f"{member.label} has joined since, so leave its data alone. Run the change again if it is still wanted"
