"""The advice to stop a voter. Operators do what a hint says, so it must be as safe as a request of our own."""

from __future__ import annotations

from dataclasses import dataclass

from memberflow.membership.diagnosis.wording import hint_for_other_voters, selector_of
from memberflow.membership.model.failure_tolerance import can_elect_leader, dependable_voters
from memberflow.membership.model.status import ClusterStatus, Member, State
from memberflow.membership.reasons.commands import format_command


@dataclass(frozen=True)
class StopAdvice:
    """Whether a member may be stopped, in words for a hint."""

    text: str
    #: Whether `text` advises the stop. If not, the caller adds the safe way to reach its goal.
    is_safe: bool


def advise_stop(status: ClusterStatus, member: Member, *, ok_to_stop_cluster: str = "") -> StopAdvice:
    """
    Advise stopping a member if the other live voters are a quorum. Otherwise, say why it has to keep running.

    `status` must have every current member, so the advice belongs in a hint: the preflight also evaluates the rules
    without the old member, and drops the hints of the waits that it predicts.

    A refusal passes its cluster's name as `ok_to_stop_cluster`, so that the advice names `memberflow ok-to-stop`. The
    wait of an open change must not, because that command says no while a change is open.
    """
    name = member.name_or_id
    remaining = dependable_voters(status, stopping=(member,))
    observed = [m for m in remaining if m.id not in status.assumed_live]
    if member.is_learner or can_elect_leader(status, observed):
        text = f"stop etcd on {name}"
        if ok_to_stop_cluster:
            text += f" once `{format_command('ok-to-stop', ok_to_stop_cluster, selector_of(member))}` allows it"
        elif status.connectivity is None or status.health is None:  # a wait may precede those checks
            text += ", unless `memberflow status` warns about another voter"
        return StopAdvice(text, is_safe=True)

    possibly_live = [m for m in status.voters_in(State.UNKNOWN, State.UP_VIA_LEADER) if m != member]
    if can_elect_leader(status, [*remaining, *possibly_live]):
        text = f"keep {name} running for now, because the other voters are not known to be a quorum without it"
    else:
        text = f"keep {name} running, because the cluster needs it for its quorum"
    if any(m != member and m not in status.live_voters for m in status.voters):
        text += f"; {hint_for_other_voters(status, member.id)}"
    return StopAdvice(text, is_safe=False)


def hint_for_stalled_voter(status: ClusterStatus, voter: Member) -> str:
    """Return the hint of an open change that waits for a voter that applies no entries."""
    advice = advise_stop(status, voter)
    if advice.is_safe:
        return f"check the disk of {voter.name_or_id}. If it does not recover, {advice.text}"
    return f"check the disk of {voter.name_or_id}, but {advice.text}"
