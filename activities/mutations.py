"""
The acts: activities that change a cluster.

Each carries out its own step, and only for a change that has the turn (`activities.authorization`). Each has one attempt and
sends at most one call. Before the call it repeats the look that its safety rests on. It also asks Temporal whether it
is still wanted and its change has the turn. If not, it answers `NotSent` with the reason. While its call is
outstanding it watches its own effect, so that a lost answer costs a moment and not a deadline. The look after the call
comes with its report.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from dataclasses import replace

from temporalio import activity
from temporalio.exceptions import ApplicationError

from activities.authorization import Authorizer, NameReused, NotAllowed
from activities.callers import UntrustedCaller
from activities.clusters_file import Clusters
from activities.heartbeat import heartbeating
from activities.status_checks import check_status_for_step, evaluate
from activities.temporal_client import TemporalClient
from memberflow.membership.errors import InvalidConfiguration, MemberflowError
from memberflow.membership.etcd import Etcd
from memberflow.membership.etcd_errors import EtcdError
from memberflow.membership.model import ClusterStatus, Member
from memberflow.membership.reason import Reason
from memberflow.membership.steps import ADD, STEPS, Step
from memberflow.membership.verdicts import Done, Ready, Verdict
from memberflow.messages.activity_io import MutationResult, StatusCheckResult, StepInput, not_sent
from memberflow.messages.lock import REQUEST_DEADLINE, SEND_DEADLINE
from memberflow.threads import in_background

EFFECT_INTERVAL = 0.1
# Seconds to wait for the answer to an add once its member is listed. Only the answer says who has added it.
ADD_RESPONSE_GRACE = 1.0


class Mutations:
    """The acts, on the clusters of this worker."""

    def __init__(
        self, clusters: Clusters, temporal: TemporalClient, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._clusters = clusters
        self._temporal = temporal
        self._trust = Authorizer(clusters, temporal)
        self._clock = clock

    def activities(self) -> list[Callable[[StepInput], MutationResult]]:
        """An activity for each step, by its name."""
        return [self._activity(name) for name in STEPS]

    def _activity(self, name: str) -> Callable[[StepInput], MutationResult]:
        @activity.defn(name=name, no_thread_cancel_exception=True)
        def act(step_input: StepInput) -> MutationResult:
            return self._act(step_input, STEPS[name])

        return act

    def _act(self, step_input: StepInput, step: Step) -> MutationResult:
        report = self._look_and_send(step_input, step)
        if report.sent:
            activity.logger.info("sent once; applied: %s; %s", report.applied, report.reason.message or "answered")
        else:
            activity.logger.warning("nothing was sent: %s", report.reason.message)
        return report

    def _look_and_send(self, step_input: StepInput, step: Step) -> MutationResult:
        started = self._clock()
        info = activity.info()
        if info.attempt > 1:
            reason = Reason("an earlier attempt may have sent it", code="Repeated")
            return MutationResult(sent=True, applied="maybe", reason=reason)
        try:
            step_input = self._trust.authorize_mutation(step_input)
            etcd = self._clusters.connect(step_input.cluster).expecting(
                step_input.context.cluster_id, step_input.voter_urls
            )
            etcd.authenticate(step_input.context.avoid)
            status = check_status_for_step(etcd, step_input)
            if objection := _objection(step.evaluate(status, step_input.context)):
                return not_sent(objection)
            if step.targets_old_member:
                self._trust.verify_old_member(status, step_input.context.member_id)
            # Temporal keeps the last heartbeat. If this worker dies in the call, it names the member that was sent it.
            why, lock_lost = self._temporal.call(self._temporal.reason_not_to_send(step_input.cluster, status.leader))
        except UntrustedCaller as error:
            raise ApplicationError(str(error), error.hint, type=error.name, non_retryable=True) from error
        except (NotAllowed, NameReused) as error:
            return MutationResult(sent=False, applied="no", reason=error.reason)
        except Exception as error:  # noqa: BLE001  (nothing was sent yet, and the workflow has to know that)
            return not_sent(f"the last look failed: {type(error).__name__}: {error}")
        if not why and self._clock() - started > SEND_DEADLINE:
            why = f"more than {SEND_DEADLINE:.0f} s passed between the look and the call"
        if why:
            return not_sent(why, lock_lost=lock_lost)
        late = ADD_RESPONSE_GRACE if step is ADD else 0.0
        under_way = in_background(lambda: step.send(etcd, status, step_input.context, REQUEST_DEADLINE), "etcd-call")
        report = self._watch_effect(under_way, lambda: step.has_effect(etcd, step_input.context), status.leader, late)
        if not report.sent or activity.is_worker_shutdown():
            return report
        with suppress(MemberflowError), heartbeating("looking for the effect", status.leader):
            return replace(report, status_check=_look_after(etcd, step_input, step, report, status))
        return report

    def _watch_effect(
        self, call: Future[object], has_effect: Callable[[], bool], sent_to: str, late: float
    ) -> MutationResult:
        """Waits for the answer or the effect of a call. `late`: seconds to wait for the answer after the effect."""
        done = MutationResult(sent=True, applied="yes", sent_to=sent_to)
        while True:
            activity.heartbeat("waiting for etcd's answer", sent_to)
            try:
                answer = call.result(EFFECT_INTERVAL)
                added = answer.id if isinstance(answer, Member) else ""
                return replace(done, member_id=added)
            except TimeoutError:
                pass
            except MemberflowError as error:
                return replace(_report(error), sent_to=sent_to)
            with suppress(MemberflowError):
                if has_effect() and not wait([call], late).done:
                    return replace(done, response_lost=True)


def _look_after(
    etcd: Etcd, step_input: StepInput, step: Step, report: MutationResult, before: ClusterStatus
) -> StatusCheckResult:
    """The look after a call, judged for the same step."""
    context, was_added = step_input.context, step is ADD and report.applied != "no"
    context = replace(
        context, member_id=report.member_id or context.member_id, was_added=context.was_added or was_added
    )
    if step.removes:
        context = replace(context, avoid=(*context.avoid, context.member_id, *before.endpoints_of(context.member_id)))
    step_input = replace(step_input, context=context)
    return evaluate(check_status_for_step(etcd, step_input), step_input)


def _objection(verdict: Verdict) -> str:
    match verdict:
        case Ready():
            return ""
        case Done():
            return "the effect is already there"
    return verdict.message


def _report(error: MemberflowError) -> MutationResult:
    if isinstance(error, InvalidConfiguration):
        return not_sent(str(error))  # no connection was made
    applied = error.applied if isinstance(error, EtcdError) else "maybe"
    return MutationResult(sent=True, applied=applied, reason=error.reason)
