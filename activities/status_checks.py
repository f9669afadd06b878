"""The looks: activities that only read, and that Temporal may therefore retry."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from datetime import timedelta

from temporalio import activity

from activities.clusters_file import ClusterConfig, Clusters
from activities.failures import as_application_errors
from activities.heartbeat import heartbeating
from activities.past_changes import find_cluster
from activities.temporal_client import TemporalClient
from memberflow.client.changes import read_lock
from memberflow.membership.checks import (
    check_cluster,
    check_configured_endpoints,
    check_new_member,
    check_peer_connectivity,
    check_zombies,
    warnings,
)
from memberflow.membership.errors import InvalidConfiguration, MemberflowError, WrongCluster
from memberflow.membership.etcd import Etcd
from memberflow.membership.etcd_errors import NO_ACCESS, EtcdError, has_kind
from memberflow.membership.model import ClusterStatus
from memberflow.membership.reason import Reason
from memberflow.membership.steps import STEPS
from memberflow.membership.verdicts import Done, Ready, Refuse, Verdict, foreign_learners, hint_for_foreign_learner
from memberflow.messages.activity_io import InspectInput, StatusCheckResult, StepInput
from memberflow.messages.inspection import Inspection, Reachability
from memberflow.messages.lock import LockState

# A change or an apply is refused when its first look has failed for so long: a person may be waiting.
_FIRST_CHECK_TIMEOUT = timedelta(minutes=1)


class StatusChecks:
    """The looks, on the clusters of this worker."""

    def __init__(self, clusters: Clusters, temporal: TemporalClient) -> None:
        self._clusters = clusters
        self._temporal = temporal

    @activity.defn
    async def load_cluster_config(self, cluster: str) -> ClusterConfig:
        """All that a workflow needs of the clusters file."""
        with as_application_errors(is_final=lambda _: True):
            # Threads: a file may be on a mount that hangs, and the event loop sends the heartbeats of all activities.
            policy = await asyncio.to_thread(self._clusters.policy, cluster)
            task_queue = await asyncio.to_thread(self._clusters.task_queue, cluster)
        return ClusterConfig(task_queue, policy.change_timeout.total_seconds())

    @activity.defn
    async def list_clusters(self, _: None = None) -> list[Reachability]:
        """The clusters of the clusters file and the queues that their activities run on."""
        with as_application_errors(is_final=lambda _: True):
            return await asyncio.to_thread(self._reachabilities)

    def _reachabilities(self) -> list[Reachability]:
        return [self._reachability(name) for name in self._clusters.names()]

    def _reachability(self, name: str) -> Reachability:
        problem = self._clusters.problem(name)
        try:
            queue, endpoints = self._clusters.task_queue(name), self._clusters.endpoints(name)
            return Reachability(name, queue, endpoints=endpoints, warnings=(problem,) if problem else ())
        except InvalidConfiguration as error:
            return Reachability(name, "", problem=Reason(problem or str(error), error.hint, error.name))

    @activity.defn(no_thread_cancel_exception=True)
    def check_status(self, step_input: StepInput) -> StatusCheckResult:
        """One look, judged: a linearizable member list, every member's own status, raft's view of their logs."""
        with as_application_errors(), heartbeating():
            etcd = self._clusters.connect(step_input.cluster).expecting(
                step_input.context.cluster_id, step_input.voter_urls
            )
            step_input = with_policy(step_input, self._clusters)
            return evaluate(check_status_for_step(etcd, step_input), step_input)

    @activity.defn(no_thread_cancel_exception=True)
    def inspect_cluster(self, look: InspectInput) -> Inspection:
        """One look for a person, which is not judged, and whose turn it is to change the cluster."""
        name, temporal = look.cluster, self._temporal
        with as_application_errors(), heartbeating():
            etcd, status = find_cluster(name, self._clusters, temporal, lambda etcd: etcd.check_status())
            status = etcd.with_peer_connectivity(status)
            lock = temporal.call_or_default(read_lock(temporal.client, name), LockState())
            # While a change has the turn, its learner is no oddity, and the change itself reports its missing links.
            alone = () if lock.holder else foreign_learners(status.members, self._clusters.policy(name))
            told = (
                f"No join of this Temporal runs for learner {x.label}: {hint_for_foreign_learner(name, status, x)}"
                for x in alone
            )
            linked = status.without(*(learner.id for learner in status.learners)) if lock.holder else status
            configured = check_configured_endpoints(status, self._clusters.endpoints(name))
            checks = (*check_peer_connectivity(linked), *check_zombies(status), *configured)
            return Inspection(name, status, lock, (*warnings(checks), *told))

    @activity.defn(no_thread_cancel_exception=True)
    def check_access(self, look: InspectInput) -> Refuse | None:
        """A refusal where this worker's credentials may not change the cluster's members."""
        with as_application_errors(), heartbeating():
            return find_access_refusal(self._clusters.connect(look.cluster))


def is_fatal_at_first_check(error: MemberflowError) -> bool:
    """
    Whether an error at the first look refuses the change: if no other look would help, or after _PATIENCE.

    Both stamps are Temporal's, so the worker's clock does not matter. The time without a worker is in them.
    """
    info = activity.info()
    tried_for = info.current_attempt_scheduled_time - info.scheduled_time
    lasts = has_kind(error, *NO_ACCESS) or isinstance(error, (InvalidConfiguration, WrongCluster))
    return lasts or tried_for >= _FIRST_CHECK_TIMEOUT


def with_policy(step_input: StepInput, clusters: Clusters) -> StepInput:
    """The order as this worker judges it: by the policy of its own clusters file."""
    return replace(step_input, context=replace(step_input.context, policy=clusters.policy(step_input.cluster)))


def check_status_for_step(etcd: Etcd, step_input: StepInput) -> ClusterStatus:
    """One look, with all that the judgement of this step needs, or with the links that its effect has changed."""
    status, step = etcd.check_status(step_input.context.avoid), STEPS[step_input.step]
    match evaluate_step(step_input, status):
        case Ready():
            return step.enrich(etcd, status, step_input.context)
        case Done() if step.confirm:
            return etcd.with_peer_connectivity(status)
    return status


def evaluate_step(step_input: StepInput, status: ClusterStatus) -> Verdict:
    step = STEPS[step_input.step]
    evaluate = step.confirm if step_input.confirming and step.confirm else step.evaluate
    return evaluate(status, step_input.context)


def evaluate(status: ClusterStatus, step_input: StepInput) -> StatusCheckResult:
    """The look, judged for the order's step."""
    confirm = None if step_input.confirming else STEPS[step_input.step].confirm
    return StatusCheckResult(
        status,
        evaluate_step(step_input, status),
        confirm(status, step_input.context) if confirm and step_input.context.member_id else None,
        warnings(check_cluster(status)),
        check_new_member(status, step_input.context.member_id),
        "" if step_input.confirming else step_input.step,
    )


def find_access_refusal(etcd: Etcd) -> Refuse | None:
    """A refusal where this worker's credentials may not change the cluster's members."""
    try:
        etcd.check_access()
    except EtcdError as error:
        if error.kind in NO_ACCESS:
            return Refuse(str(error), error.hint, error.name)
        raise
    return None
