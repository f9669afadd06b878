"""Refusals that the rules of several requests share."""

from __future__ import annotations

from collections.abc import Collection

from memberflow.membership.diagnosis.later_member import find_later_member, hint_for_later_member
from memberflow.membership.diagnosis.wording import (
    ETCD_IS_IN_USE,
    describe_divergence,
    hint_for_corrupt_alarm,
)
from memberflow.membership.model.status import ClusterStatus, Member, quorum
from memberflow.membership.model.verdicts import Refuse, StepContext
from memberflow.membership.reasons.failures import Failure


def refuse_zombie(member: Member, consequence: str = "it has no vote") -> Refuse:
    """
    Refuse a change because of a zombie member: one that was removed, but that etcd lists again (etcd#20967).

    Removing it a second time makes every member panic (verified by experiment).
    """
    return Refuse(
        f"{member.label} is a zombie member (removed earlier but listed again, see etcd#20967); {consequence}",
        "do not remove it on etcd 3.6, not even with etcdctl, because etcd would crash. First move any members on "
        "3.7 back to 3.6, one at a time, even those that are down. Then, if the cluster version is 3.6, run "
        "`etcdctl downgrade enable 3.5`, and continue only once it is 3.5 (if it stays at 3.6, run "
        "`etcdctl downgrade cancel` and go no further). Restart the members one at a time with etcd 3.5.26 or a later "
        f"3.5 release. If they still list the zombie, run `etcdctl member remove {member.id}`, which is safe there. "
        "Then upgrade again",
        Failure.ZOMBIE_MEMBER,
    )


def refuse_corrupt_alarm(status: ClusterStatus, cluster: str) -> Refuse:
    message = f"a CORRUPT alarm is active on {', '.join(status.corrupt)}"
    return Refuse(message, hint_for_corrupt_alarm(status, cluster), Failure.CORRUPT_ALARM)


def refuse_promoted_learner(member: Member) -> Refuse:
    """Refuse to remove a learner that has been promoted in the meantime."""
    return Refuse(f"{member.label} has become a voter in the meantime", code=Failure.BECAME_VOTER)


def refuse_if_diverged(status: ClusterStatus, cluster: str) -> Refuse | None:
    """Return a refusal if any voter has diverged."""
    divergence = describe_divergence(status, cluster)
    return Refuse(divergence.message, divergence.hint, Failure.DATA_DIVERGED) if divergence else None


def refuse_removed_by_others(status: ClusterStatus, context: StepContext) -> Refuse:
    """Refuse because the new member is gone. If another tool has added its machine again, it must keep its data."""
    later_member = find_later_member(status, context.name, context.peer_urls, {context.old_member_id})
    hint = f"unless {ETCD_IS_IN_USE}, back up and empty its data directory, then run the same command again"
    return Refuse(
        f"{context.name} ({context.member_id}) was removed from the cluster by someone else",
        hint_for_later_member(later_member) if later_member else hint,
        Failure.REMOVED_BY_OTHERS,
    )


def refuse_without_good_majority(
    status: ClusterStatus, cluster: str, stopping: Collection[Member] = ()
) -> Refuse | None:
    """Return a refusal unless a majority of the voters has good data and is not `stopping`."""
    good = [m for m in status.voters if m not in stopping and m.id not in status.bad_copies]
    if len(good) >= quorum(len(status.voters)) and not status.lacks_revision_majority:
        return None
    return refuse_if_diverged(status, cluster) or refuse_corrupt_alarm(status, cluster)
