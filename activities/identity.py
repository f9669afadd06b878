"""Connects to the cluster that a name means. `membership/rules/identity.py` states the rule."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import TypeVar

from activities.clusters_file import Clusters
from activities.past_changes import last_successful_outcome
from activities.temporal_client import TemporalClient
from memberflow.membership.etcd import Etcd
from memberflow.membership.model.status import ClusterStatus
from memberflow.membership.model.verdicts import Refuse
from memberflow.membership.reasons.errors import ClusterUnreachable, WrongCluster
from memberflow.membership.rules.identity import hint_for_other_cluster, refuse_changed_id
from memberflow.payloads.activity_io import PreflightInput, StepInput
from memberflow.payloads.apply import CompareInput

T = TypeVar("T")


def connect_for_change(clusters: Clusters, cluster: str, cluster_id: str, voter_urls: Collection[str]) -> Etcd:
    """Return a client for a running change or apply, given the cluster ID and the voters of its last status check."""
    return clusters.connect(cluster).pinned_to(cluster_id, voter_urls)


def connect_for_step(clusters: Clusters, step_input: StepInput) -> Etcd:
    """Return a client for the change to which a step belongs."""
    return connect_for_change(clusters, step_input.cluster, step_input.context.cluster_id, step_input.voter_urls)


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
    if activity_input.cluster_id:
        etcd = connect_for_change(clusters, cluster, activity_input.cluster_id, activity_input.voter_urls)
        return etcd, etcd.check_status(), None
    etcd, status = connect_with_fallback(cluster, clusters, temporal, lambda etcd: etcd.check_status())
    if not (refusal := refuse_other_cluster(cluster, status, clusters, temporal, workaround(status))):
        clusters.record_cluster_id(cluster, status.cluster_id)
    return etcd, status, refusal


def refuse_other_cluster(
    cluster: str, status: ClusterStatus, clusters: Clusters, temporal: TemporalClient, workaround: str | None = None
) -> Refuse | None:
    """
    Refuse a cluster whose ID differs from the one that the last successful change recorded.

    `cluster_id` in the clusters file takes precedence, and every status check is already verified against it.
    `workaround` is passed to `TemporalClient.call_or_default`.
    """
    if clusters.cluster_id(cluster):
        return None
    outcome = temporal.call_or_default(last_successful_outcome(temporal.client, cluster), None, workaround)
    return refuse_changed_id(status, outcome.cluster_id or "", clusters.path) if outcome else None


def connect_with_fallback(
    cluster: str, clusters: Clusters, temporal: TemporalClient, probe: Callable[[Etcd], T]
) -> tuple[Etcd, T]:
    """
    Connect to a cluster, and return the client and the result of `probe`. Raises MemberflowError if that fails.

    If the configured endpoints fail, fall back to the voter URLs that the last successful change recorded. Every member
    in the clusters file may since have been replaced, or bootstrapped again as a different cluster.
    """
    etcd = clusters.connect(cluster)
    try:
        try:
            return etcd, probe(etcd)
        except (ClusterUnreachable, WrongCluster):
            outcome = temporal.call_or_default(last_successful_outcome(temporal.client, cluster), None)
            # After a restore, the clusters file has a newer ID than that change.
            if not outcome or not outcome.cluster_id or clusters.cluster_id(cluster) not in ("", outcome.cluster_id):
                raise
            etcd = etcd.pinned_to(outcome.cluster_id, outcome.voter_urls)
            return etcd, probe(etcd)
    except WrongCluster as error:
        error.hint = hint_for_other_cluster(error.found_id, clusters.path) if error.found_id else error.hint
        raise
