"""Connects to the cluster that a name means. `membership/rules/identity.py` states the rule."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager

from activities.clusters import Clusters
from activities.past_changes import last_successful_outcome
from activities.temporal_client import TemporalClient
from memberflow.membership.etcd import Etcd
from memberflow.membership.model.status import ClusterStatus, Member
from memberflow.membership.model.verdicts import Refuse
from memberflow.membership.reasons.errors import ClusterUnreachable, MemberflowError, WrongCluster
from memberflow.membership.rules.identity import hint_for_other_cluster, refuse_changed_id, require_recorded_cluster
from memberflow.payloads.activity_io import PreflightInput, StepInput
from memberflow.payloads.apply import CompareInput


def connect_for_change(clusters: Clusters, cluster: str, cluster_id: str, voter_urls: Collection[str]) -> Etcd:
    """Return a client for a running change or apply, given the cluster ID and the voters of its last status check."""
    return clusters.connect(cluster).pinned_to(cluster_id, voter_urls)


def connect_for_step(clusters: Clusters, step_input: StepInput) -> Etcd:
    """Return a client for the change to which a step belongs."""
    return connect_for_change(clusters, step_input.cluster, step_input.context.cluster_id, step_input.voter_urls)


def check_status_for_command(
    cluster: str, clusters: Clusters, temporal: TemporalClient, *, all_endpoints: bool = False
) -> tuple[Etcd, ClusterStatus]:
    """
    Run the first status check of a command, and return the client and the status. Raises MemberflowError.

    If the entry has no `cluster_id`, the status may be that of another cluster: see `refuse_other_cluster`.
    """
    etcd = clusters.connect(cluster)
    with _hint_for_other_cluster(clusters):
        try:
            status = etcd.check_status(all_endpoints=all_endpoints)
        except (ClusterUnreachable, WrongCluster) as error:
            etcd = _fall_back(etcd, error, cluster, clusters, temporal)
            return etcd, etcd.check_status(all_endpoints=all_endpoints)
        # A worker that has been running also reaches the cluster through the voters that it has discovered.
        require_recorded_cluster(etcd.identify_endpoints(status), status.cluster_id)
        return etcd, status


def list_members(cluster: str, clusters: Clusters, temporal: TemporalClient) -> tuple[Member, ...]:
    """Return the members of the recorded cluster, for the worker's metrics. Raises MemberflowError."""
    etcd = clusters.connect(cluster)
    try:
        return etcd.members()
    except (ClusterUnreachable, WrongCluster) as error:
        return _fall_back(etcd, error, cluster, clusters, temporal).members()


def _fall_back(etcd: Etcd, error: MemberflowError, cluster: str, clusters: Clusters, temporal: TemporalClient) -> Etcd:
    """
    Return a client with which to try again after `error`. If there is none, raise that error or a more specific one.

    The client also knows the voters of the last successful change, because every member in the clusters file may since
    have been replaced.
    """
    outcome = temporal.call_or_default(last_successful_outcome(temporal.client, cluster), None)
    past_id = outcome.cluster_id if outcome else None
    recorded_id = clusters.cluster_id(cluster) or past_id
    if not recorded_id:
        raise error
    endpoints = etcd.identify_endpoints(None)
    require_recorded_cluster(endpoints, recorded_id)
    if isinstance(error, WrongCluster) and recorded_id not in endpoints.values():
        raise error  # no endpoint has responded this time, which does not refute the error
    # After a restore, the clusters file has a newer ID than that change.
    if outcome and past_id == recorded_id:
        return etcd.pinned_to(recorded_id, outcome.voter_urls)
    if isinstance(error, WrongCluster):
        return etcd  # only an outdated connection has led to the other cluster
    raise error


@contextmanager
def _hint_for_other_cluster(clusters: Clusters) -> Iterator[None]:
    """Give a WrongCluster error that has found exactly one other cluster the hint with that cluster's ID."""
    try:
        yield
    except WrongCluster as error:
        if error.found_id:
            error.hint = hint_for_other_cluster(error.found_id, clusters.path)
        raise


def check_status_and_identity(
    activity_input: PreflightInput | CompareInput,
    clusters: Clusters,
    temporal: TemporalClient,
    workaround: Callable[[ClusterStatus], str | None],
) -> tuple[Etcd, ClusterStatus, Refuse | None]:
    """
    Check the cluster's status for a change or an apply, and return the client, the status and a refusal, if any.

    The refusal is that of `refuse_other_cluster`, which only the first status check needs. `workaround` maps the status
    to its argument of that name.
    """
    cluster = activity_input.cluster
    if pinned := activity_input.pinned_cluster:
        etcd = connect_for_change(clusters, cluster, pinned.cluster_id, pinned.voter_urls)
        return etcd, etcd.check_status(), None
    etcd, status = check_status_for_command(cluster, clusters, temporal)
    refusal = refuse_other_cluster(cluster, status, clusters, temporal, workaround(status))
    if not refusal:
        clusters.record_cluster_id(cluster, status.cluster_id)
    return etcd, status, refusal


def refuse_other_cluster(
    cluster: str, status: ClusterStatus, clusters: Clusters, temporal: TemporalClient, workaround: str | None = None
) -> Refuse | None:
    """
    Refuse a cluster whose ID differs from the one that the last successful change recorded.

    `cluster_id` in the clusters file takes precedence, and every status check is already verified against it.
    With a `workaround`, the lookup must succeed: see `TemporalClient.call_or_fail`.
    """
    if clusters.cluster_id(cluster):
        return None
    lookup = last_successful_outcome(temporal.client, cluster)
    outcome = temporal.call_or_fail(lookup, workaround) if workaround else temporal.call_or_default(lookup, None)
    return refuse_changed_id(status, outcome.cluster_id or "", clusters.path) if outcome else None
