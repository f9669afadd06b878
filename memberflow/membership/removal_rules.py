"""The judgements of a removal."""

from __future__ import annotations

from memberflow.membership.failure_tolerance import (
    describe_disconnected_peers,
    failure_tolerance,
    keeps_failure_tolerance,
)
from memberflow.membership.failures import Failure
from memberflow.membership.model import ClusterStatus, Member
from memberflow.membership.verdicts import (
    Done,
    Ready,
    Refuse,
    StepContext,
    Verdict,
    Wait,
    became_voter,
    describe_unhealthy_voters,
    hint_for_down_voters,
    refuse_zombie,
    wait_if_unstable,
)


def evaluate_removal(status: ClusterStatus, context: StepContext) -> Verdict:
    """May the member be removed? Done when it is gone. Refused where the cluster would not be safe enough."""
    target = status.member(context.member_id)
    if target is None:
        return Done()
    if target.is_zombie:
        return refuse_zombie(target)
    if context.is_learner and not target.is_learner:
        return became_voter(target)
    if not target.is_learner and (refused := _judge_safety(status, target, context)):
        return refused
    if status.leader == target.id:
        return Refuse(f"member {target.label} leads, so leadership is moved first", code=Failure.STILL_LEADER)
    return wait_if_unstable(status) or Ready()


def _judge_safety(status: ClusterStatus, target: Member, context: StepContext) -> Refuse | None:
    voters = len(status.voters)
    if voters == 1:
        return Refuse(f"{target.label} is the last voter: without it there is no cluster", code=Failure.LAST_VOTER)
    corrupt = status.corrupt
    if corrupt and target.id not in corrupt and not context.force:
        return Refuse(
            f"a CORRUPT alarm is active on {', '.join(corrupt)}, and the member to be removed is {target.label}",
            "remove the corrupt member first (--force skips this check)",
            Failure.CORRUPT_ALARM,
        )
    lives = target not in status.down_voters
    operation = "may live" if target.id in status.unknown_voters else "lives"
    # A replacement leaves as many voters as there were.
    is_replaced = context.is_replacement_pending or status.votes(context.successor)
    if not is_replaced and voters - 1 < context.policy.min_voters and not context.force:
        join = ", or join another member first" if lives else ""  # etcd may refuse an add while a voter is down
        return Refuse(
            f"{voters} voters would become {voters - 1}, and min_voters is {context.policy.min_voters}",
            f"`memberflow replace {context.cluster} {target.name or target.id} NAME --peer-url URL`{join}. "
            f"`memberflow remove {context.cluster} {target.name or target.id} --force` skips this check",
            Failure.TOO_FEW_VOTERS,
        )
    other = "" if target.id in corrupt else ", or give the new member a name and peer URLs of its own"
    if context.is_replacement_pending and lives and voters - 1 < context.policy.min_voters and not context.force:
        return Refuse(
            f"{target.label} {operation} and would leave first: {voters} voters would be {voters - 1} until the new member "
            f"votes, and min_voters is {context.policy.min_voters}",
            f"stop the old one first{other} (--force skips this check)",
            Failure.TOO_FEW_VOTERS,
        )
    return _judge_spare(status, target, context) if status.leader else None


def _judge_spare(status: ClusterStatus, target: Member, context: StepContext) -> Refuse | None:
    then, now = status.without(target.id), status.without(context.successor)
    # A member that may live counts as alive: without it the spare shrinks.
    before, after = (
        failure_tolerance(now.with_voter(target.id) if target.id in status.unknown_voters else now),
        failure_tolerance(then),
    )
    # With min_voters below 3, the operator accepts that no voter may die.
    if after >= 0 and (
        context.force or keeps_failure_tolerance(before, then, wanted=int(context.policy.min_voters >= 3))
    ):
        return None
    others = "; ".join((describe_unhealthy_voters(then), *describe_disconnected_peers(then)))
    arithmetic = f"{len(then.voters)} voters with {len(then.live_voters)} alive would spare {after} instead of {before}"
    if after < 0:
        return Refuse(
            f"{arithmetic}: the cluster would lose its quorum, and {others}",
            hint_for_down_voters(then, "start them again first"),
            Failure.QUORUM_AT_RISK,
        )
    way = "start or replace the voters that are down" if then.down_voters else "join another member"
    return Refuse(
        f"{arithmetic}: no other voter could die any more, and {others}",
        hint_for_down_voters(then, f"{way} first (--force skips this check)"),
        Failure.QUORUM_AT_RISK,
    )


def evaluate_move_leader(status: ClusterStatus, context: StepContext) -> Verdict:
    """Does another member lead? Ready when another member could."""
    target = status.member(context.member_id)
    if target is None:
        return Done()
    # A leader whose removal was sent is not asked for its status. It can hand over its leadership all the same.
    is_avoided = status.leader == target.id and target.id in context.avoid
    if not is_avoided and (not_now := wait_if_unstable(status)):
        return not_now
    if status.leader != target.id:
        return Done()
    if transferee(status, context) is None:
        return Wait(f"no other voter could lead: {describe_unhealthy_voters(status)}")
    return Ready()


def transferee(status: ClusterStatus, context: StepContext) -> Member | None:
    """
    The healthy voter that is most caught up, never a learner, a member with corrupt data, or out of our reach.

    The voter that this same change made comes last. All its links are young, and a leader whose links are younger
    than 5 s refuses the removal (etcd's HealthInterval).
    """

    def preference(member: Member) -> tuple[bool, int]:
        raft = status.progress.get(member.id)
        position = raft.match if raft else status.statuses[member.id].applied_index
        return not set(member.peer_urls) & set(context.peer_urls), position

    candidates = [m for m in status.live_voters if m.id in status.statuses and m.id not in status.corrupt]
    candidates = [m for m in candidates if m.id != context.member_id]
    return max(candidates, key=preference, default=None)


def evaluate_removal_verified(status: ClusterStatus, context: StepContext) -> Verdict:
    """Is the member gone from every voter's list, with a leader, and a linearizable read answered?"""
    if status.member(context.member_id) is not None:
        return Wait("the member list still shows the member")
    return wait_if_unstable(status) or Done()
