"""
settle: look, judge, act, look again.

The central idea of memberflow. The only retry of an act is another round of this loop, and each round begins with a
look. So an act whose effect is there is never repeated, even if its answer was lost.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext

from temporalio import workflow

from activities.authorization import NameReused, NotAllowed
from memberflow.membership.checks import has_no_space
from memberflow.membership.etcd_errors import NO_ACCESS, Kind
from memberflow.membership.failures import Failure
from memberflow.membership.in_doubt import DRAIN_PERIOD
from memberflow.membership.policy import Policy
from memberflow.membership.reason import Reason
from memberflow.membership.steps import DISARM, Step
from memberflow.membership.verdicts import Done, Ready, Refuse, Wait
from memberflow.messages.activity_io import MutationResult
from workflows.change import Change
from workflows.run_activity import Stop, uninterruptible

#: Makes the context manager in which a wait runs.
Meanwhile = Callable[[], AbstractAsyncContextManager[None]]

#: How the warning of an effect begins that not every member has confirmed.
UNCONFIRMED = "it took effect, but is not verified"

# Seconds before another look at a refusal that may pass: right after an election a live member may not follow yet, and
# one that is down may only be restarting.
_SECOND_LOOKS = (1.0, 2.0, 4.0, 8.0)
_MAY_PASS = {Failure.QUORUM_AT_RISK, Failure.ORDER_IMPOSSIBLE}
# Waiting does not help: the looks succeed, so etcd knows the caller and refuses it, the clusters file forbids it, or
# the request means another member.
_HOPELESS = {*(kind.name for kind in NO_ACCESS), NotAllowed.__name__, NameReused.__name__}

# After so many promotes that etcd refuses with MemberNotLearner, its list and raft differ for good. Before that, the
# new voter may only be slow to apply its own promote.
_SPLIT_AFTER = 5

# Seconds before another attempt, by the name of the error. Each further pause is longer by half, up to the longest.
_PAUSES = {"NotSent": 0.5, "LearnerNotReady": 0.5, "MemberNotLearner": 0.8, "Unhealthy": 0.8, "TooManyLearners": 5.0}
_PAUSE, _LONGEST_PAUSE = 0.2, 900.0
# etcd refuses changes until the leader has been connected to every member for 5 s (HealthInterval in
# server/etcdserver/server.go). So the first pauses after that refusal are even.
_EVEN = 7
# The share of Temporal's 51,200 events for one history at which a change gives up. The rest is for its rollback.
_MOST_EVENTS = 0.4 * 51_200


async def reconcile(change: Change, step: Step, member_id: str = "", meanwhile: Meanwhile = nullcontext) -> None:
    """
    StatusChecks and acts until a look shows the effect of the step. `change.look` is that look then.

    It begins with the change's last look, if that was made for this step. `member_id`: the member that the step is
    about. `meanwhile`: makes the context manager in which each wait runs. Raises Stop when the step is refused. No act
    is under way then, and the effect of the last act is known. A cancel is raised after the answer to a call that was
    sent. It may wait for ever: `Change.stoppable` limits its time.
    """
    second_looks = iter(_SECOND_LOOKS)
    look = change.status_check if change.status_check.step == step.activity else await change.see(step, member_id)
    while True:
        match look.verdict:
            case Done():
                change.in_doubt.took_effect(step)
                return
            case Refuse() as refused:
                pause = next(second_looks, None) if refused.code in _MAY_PASS else None
                if pause is None:
                    raise Stop(refused)
                await change.pause(pause, f"another look, since {refused.message}")
            case Wait() as wait:
                # A call in doubt keeps the turn from other changes. Healthy members need DRAIN_PERIOD seconds to clear it.
                if not (change.in_doubt.acts and await change.wait_for_in_doubt_requests(2 * DRAIN_PERIOD)):
                    async with meanwhile():
                        await change.wait(step, member_id, wait.message, wait.foreign)
                second_looks = iter(_SECOND_LOOKS)
            case Ready():
                report = await change.act(step, member_id)
                if report.effect_observed:
                    return
                if report.lock_lost:
                    await change.lock.take_again()
                else:
                    await _before_another(change, step, report, meanwhile)
        look = await change.see(step, member_id)


async def reconcile_best_effort(change: Change, step: Step, member_id: str, otherwise: str) -> bool:
    """
    The same, for a step that may fail once nothing can be undone any more. Returns True when its effect shows.

    It ends after `end_timeout`, and no cancel stops it. A failure becomes a warning, which begins with `otherwise`.
    """

    async def within_limit() -> None:
        async with asyncio.timeout(Policy.end_timeout.total_seconds()):
            await reconcile(change, step, member_id)

    try:
        await uninterruptible(within_limit())
    except (Stop, TimeoutError) as why:
        change.warn(f"{otherwise}: {why or 'out of time'}")
        return False
    return True


async def disarm_nospace_alarm(change: Change, member_id: str) -> None:
    """Lifts the alarm NOSPACE of a member that has left. etcd keeps it, and the cluster would take no writes."""
    otherwise = "the cluster takes no writes until `etcdctl alarm disarm`"
    if has_no_space(change.status_check.status, member_id) and await reconcile_best_effort(
        change, DISARM, member_id, otherwise
    ):
        change.warn(f"member {member_id} had raised the alarm NOSPACE, which is lifted")


async def _before_another(change: Change, step: Step, report: MutationResult, meanwhile: Meanwhile) -> None:
    """Waits before another look at a step whose act had no effect. Raises Stop where another act can't help."""
    error, told = report.reason.code, report.reason.message
    if error in _HOPELESS:
        raise Stop(report.reason)
    change.tries[error] += 1
    if error == Kind.MemberNotLearner.name and change.tries[error] >= _SPLIT_AFTER:
        reason = "etcd lists the new member as a voter, while raft keeps it as a learner (etcd#21694)"
        hint = "upgrade etcd to 3.5.31, 3.6.12 or later, then join it again"
        raise Stop(Reason(reason, hint, Failure.SPLIT_VIEW))
    events = workflow.info().get_current_history_length()
    if events > _MOST_EVENTS and not change.goes_back:
        reason = f"the change has tried for too long ({events} events in its history)"
        raise Stop(Reason(reason, "look at its last attempts, then run it again", Failure.TOO_MANY_ATTEMPTS))
    growing = max(0, change.tries[step.name] - 1 - (_EVEN if error == Kind.Unhealthy.name else 0))
    if not growing and error not in _PAUSES:
        return  # the shortest timer of Temporal lasts a second
    seconds = min(_LONGEST_PAUSE, _PAUSES.get(error, _PAUSE) * 1.5 ** min(growing, 20))
    async with meanwhile() if growing else nullcontext():
        await change.pause(seconds, f"{seconds:.1f} s before another {step.name}: {told or 'no effect seen'}")


async def confirm(change: Change, step: Step, member_id: str, unconfirmed: str = UNCONFIRMED) -> bool:
    """
    Waits, for a while, until every member confirms the step's effect. Returns True when all of them do.

    Raises Stop where a member contradicts it. Silence is no failure, and becomes a warning that begins with
    `unconfirmed`. Nothing undoes the effect, so a cancel does not interrupt this.
    """
    verdict = change.status_check.confirmed if change.status_check.step == step.activity else None
    if not isinstance(verdict, Done):
        try:
            verdict = (await uninterruptible(change.verify(step, member_id))).verdict
        except Stop as stop:
            if stop.reason.code == Failure.SPLIT_VIEW:
                raise
            verdict = Wait(stop.reason.message)
    match verdict:
        case Refuse() as refused:
            raise Stop(refused)
        case Wait(text):
            change.warn(f"{unconfirmed}: {text}")
    return isinstance(verdict, Done)
