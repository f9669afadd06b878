"""The read-only activities behind `status`, `doctor` and `exec`."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace

from temporalio import activity

from activities.clusters import Clusters
from activities.failures import as_application_errors
from activities.heartbeat import heartbeating
from activities.identity import check_status_for_command, refuse_other_cluster
from activities.past_changes import last_successful_outcome
from activities.peer_urls import normalize_peer_urls
from activities.status_checks import find_access_refusal, with_all_evidence
from activities.temporal_client import TemporalClient
from memberflow.client.changes import find_affected_members, read_lock
from memberflow.membership.config.policy import Policy
from memberflow.membership.diagnosis.wording import hint_for_foreign_learner, leave_to_change
from memberflow.membership.model.status import ClusterStatus, foreign_learners
from memberflow.membership.model.verdicts import Refuse, Warn, warnings
from memberflow.membership.names import MAX_PEER_URLS
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.errors import ClusterUnreachable, InvalidConfiguration, MemberflowError
from memberflow.membership.reasons.reason import Reason
from memberflow.membership.rules.cluster import check_voter_count, diagnose
from memberflow.membership.rules.endpoints import check_configured_endpoints
from memberflow.payloads.activity_io import InspectInput, ProbeInput
from memberflow.payloads.ids import describe_change
from memberflow.payloads.inspection import ClusterSummary, Inspection, Probe
from memberflow.payloads.lock import LockState

_LOCK_UNKNOWN = Warn(
    "the worker could not read the cluster lock from Temporal", "check the worker's log", code=Code.LOCK_UNKNOWN
)


@dataclass(frozen=True)
class _OpenChanges:
    """The changes that were open during an inspection, as far as they are known."""

    #: For each change's workflow ID, the IDs of the members that it affects.
    member_ids: dict[str, set[str]]
    #: Whether a change has held the cluster lock, or the lock could not be read.
    may_be_changing: bool

    @property
    def by_member(self) -> dict[str, str]:
        """For each affected member's ID, the description of its change."""
        return {member_id: describe_change(change) for change, ids in self.member_ids.items() for member_id in ids}

    def describe_first(self) -> str:
        """Describe the first change. Return an empty string if there is none."""
        return describe_change(next(iter(self.member_ids), ""))


class Inspections:
    """The activities that report on this worker's clusters."""

    def __init__(self, clusters: Clusters, temporal: TemporalClient) -> None:
        self._clusters = clusters
        self._temporal = temporal

    @activity.defn
    async def list_clusters(self, _: None = None) -> list[ClusterSummary]:
        """List the clusters in the clusters file, with their task queues, endpoints and configuration errors."""
        with as_application_errors(is_final=lambda _: True):
            return await asyncio.to_thread(self._describe_clusters)

    def _describe_clusters(self) -> list[ClusterSummary]:
        return [self._describe_cluster(cluster) for cluster in self._clusters.names()]

    def _describe_cluster(self, cluster: str) -> ClusterSummary:
        config_error = self._clusters.config_error(cluster)
        try:
            task_queue = self._clusters.task_queue(cluster)
            endpoints = self._clusters.endpoints(cluster)
            configured_id = self._clusters.cluster_id(cluster)
            configured_queue = self._clusters.configured_task_queue(cluster)
        except InvalidConfiguration as error:
            return ClusterSummary(cluster, "", problem=Reason(config_error or str(error), error.hint, error.name))
        return ClusterSummary(
            cluster,
            task_queue,
            configured_id=configured_id,
            configured_queue=configured_queue,
            endpoints=endpoints,
            warnings=self._config_warnings(cluster),
        )

    def _config_warnings(self, cluster: str) -> tuple[Warn, ...]:
        """Warn if this worker has rejected an edit of its clusters file."""
        config_error = self._clusters.config_error(cluster)
        return (Warn(config_error, code=Code.CONFIGURATION_INVALID),) if config_error else ()

    @activity.defn(no_thread_cancel_exception=True)
    def inspect_cluster(self, inspect_input: InspectInput) -> Inspection:
        """Return the cluster's status, the state of its lock and any warnings, for `memberflow status`."""
        cluster = inspect_input.cluster
        temporal = self._temporal
        with as_application_errors(), heartbeating(), self._noting_rejected_edit(cluster):
            # The lock is read on both sides of the status check, to cover a change that ends or starts meanwhile.
            earlier_lock = temporal.call_or_default(read_lock(temporal.client, cluster), None)
            etcd, status = check_status_for_command(cluster, self._clusters, temporal, all_endpoints=True)
            if other_cluster := refuse_other_cluster(cluster, status, self._clusters, temporal):
                # No advice applies to it, and the health check would write to its log.
                return Inspection(
                    cluster, status, earlier_lock, (other_cluster, *self._config_warnings(cluster)), other_cluster
                )
            status = with_all_evidence(etcd, status)
            lock = temporal.call_or_default(read_lock(temporal.client, cluster, activity.info().scheduled_time), None)
            policy = self._clusters.policy(cluster)
            changes = self._find_open_changes(cluster, status, policy, lock, earlier_lock)

            findings = [
                *diagnose(status, cluster, policy, changes.by_member, is_changing=changes.may_be_changing),
                *_check_voters_and_endpoints(cluster, status, policy, self._clusters.endpoints(cluster), changes),
            ]
            if lock is None:
                findings.append(_LOCK_UNKNOWN)
            refusal = next((finding for finding in findings if isinstance(finding, Refuse)), None)
            is_pinned = bool(self._clusters.cluster_id(cluster))
            learner_warnings = _check_unmanaged_learners(cluster, status, policy, changes)
            all_warnings = (*findings, *learner_warnings, *self._config_warnings(cluster))
            return Inspection(cluster, status, lock, all_warnings, refusal, is_pinned)

    def _find_open_changes(
        self,
        cluster: str,
        status: ClusterStatus,
        policy: Policy,
        lock: LockState | None,
        earlier_lock: LockState | None,
    ) -> _OpenChanges:
        """Look up the open changes, given the lock after and before the status check (None if it was unreadable)."""
        holders = {known.holder: set[str]() for known in (lock, earlier_lock) if known and known.holder}
        if lock is None:
            return _OpenChanges(holders, may_be_changing=True)
        member_ids = holders
        # A cluster of healthy voters gets no advice about its members, and is not worth a visibility query.
        lacks_live_voters = len(status.live_voters) < max(len(status.members), policy.min_voters)
        if status.alarms or lacks_live_voters:
            lookup = find_affected_members(self._temporal.client, cluster, status.members, list(holders))
            member_ids = self._temporal.call_or_default(lookup, holders)
        return _OpenChanges(member_ids, may_be_changing=bool(holders))

    @contextmanager
    def _noting_rejected_edit(self, cluster: str) -> Iterator[None]:
        """Mention a rejected edit of the clusters file in the hint of an error, which it may have been meant to fix."""
        try:
            yield
        except InvalidConfiguration:
            raise
        except MemberflowError as error:
            if config_error := self._clusters.config_error(cluster):
                error.hint = f"first correct the clusters file: {config_error}"
            raise

    @activity.defn(no_thread_cancel_exception=True)
    def probe_cluster(self, probe_input: ProbeInput) -> Probe:
        """Return the cluster's status and policy. An unreachable cluster is a result here, not an error."""
        cluster = probe_input.cluster
        temporal = self._temporal
        with as_application_errors(), heartbeating():
            policy = self._clusters.policy(cluster)
            try:
                etcd, status = check_status_for_command(cluster, self._clusters, temporal)
            except ClusterUnreachable as error:
                may_be_new = (
                    error.no_member_responded
                    and not self._clusters.cluster_id(cluster)
                    and not temporal.call_or_default(last_successful_outcome(temporal.client, cluster), None)
                )
                return Probe(policy, problem=error.reason, may_be_new=may_be_new)
            peer_urls = normalize_peer_urls(etcd, status, probe_input.peer_urls[:MAX_PEER_URLS])
            if peer_urls and not any(m.is_learner for m in status.members_at(peer_urls)):
                # `exec` logs stalled and diverged voters while it waits, which takes a health check. If that check
                # fails, the status is still valid.
                with suppress(MemberflowError):
                    status = etcd.with_health(status)
            return Probe(policy, status, listed_peer_urls=peer_urls)

    @activity.defn(no_thread_cancel_exception=True)
    def check_access(self, inspect_input: InspectInput) -> Refuse | None:
        """Return a refusal if this worker's credentials do not permit membership changes, or None if they do."""
        with as_application_errors(), heartbeating():
            # The configured endpoints may all be gone, and an endpoint that does not respond denies nothing.
            etcd, _ = check_status_for_command(inspect_input.cluster, self._clusters, self._temporal)
            return find_access_refusal(etcd)


def _check_voters_and_endpoints(
    cluster: str, status: ClusterStatus, policy: Policy, endpoints: tuple[str, ...], changes: _OpenChanges
) -> list[Warn]:
    """Warn about too few voters and outdated endpoints. Neither is final while a change is open."""
    about_endpoints = warnings(check_configured_endpoints(status, endpoints, cluster))
    about_voters = warnings(check_voter_count(status, policy, cluster))
    if about_voters:
        # Adding members comes first. After a quorum recovery, a refresh would leave only one endpoint.
        about_endpoints = tuple(replace(warning, hint="") for warning in about_endpoints)
    return [leave_to_change(warning, changes.describe_first()) for warning in (*about_voters, *about_endpoints)]


def _check_unmanaged_learners(cluster: str, status: ClusterStatus, policy: Policy, changes: _OpenChanges) -> list[Warn]:
    """Warn about the learners that no change deals with. While a change holds the lock, a learner is expected."""
    if changes.may_be_changing:
        return []
    unaffected_members = status.without(*changes.by_member).members
    return [
        Warn(
            f"{learner.label} is a learner, but no join is running for it in this Temporal namespace",
            hint_for_foreign_learner(cluster, status, learner),
            code=Code.FOREIGN_LEARNER_PRESENT,
        )
        for learner in foreign_learners(unaffected_members, policy)
    ]
