"""
Which etcd cluster a name in the clusters file means. Every decision about that is made here.

A name means one cluster: the one with the recorded ID. That is `cluster_id` in the clusters file, or else the ID in the
outcome of the last successful change. Without either, it is the cluster to which the endpoints lead.

1. Nothing from a cluster with another ID is used: no status, no member list and no auth token.
2. If no configured endpoint leads to the recorded cluster and one leads to another, a command fails with WrongCluster.
   The operator may have moved there on purpose, and an answer about the old cluster would be taken for the new one.
3. If the endpoints are merely unreachable, the cluster is sought at the voters that the worker has discovered, and at
   those of the last successful change.
4. A running change or apply stays with the cluster of its first status check, and so do the changes of that apply.

`activities/identity.py` looks up the recorded ID and connects, and `etcd/evidence/identity.py` reads the IDs in etcd's
responses. An ID cannot tell apart the halves of a cluster that --force-new-cluster has split. Only their member lists
can, which is why a worker's first status check waits for every endpoint.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping

from memberflow.membership.diagnosis.wording import save_snapshot_command
from memberflow.membership.hex_ids import format_cluster_id_setting
from memberflow.membership.model.status import ClusterStatus, Member
from memberflow.membership.model.verdicts import Refuse
from memberflow.membership.reasons.errors import ClusterUnreachable, MemberflowError, WrongCluster
from memberflow.membership.reasons.escaping import sanitize_prose
from memberflow.membership.reasons.etcd_errors import AUTH_ERRORS, Kind, has_kind
from memberflow.membership.reasons.failures import Failure
from memberflow.membership.reasons.lists import join_words

#: etcd derives the ID from the founding members' peer URLs and the token, and a disk clone keeps it.
SHARED_ID_HINT = (
    "if they are one etcd cluster, list it under only one name. If they are not (one is a disk clone, or both were "
    "founded with the same peer URLs and token), give each entry its own `task_queue`. With a shared Temporal, "
    "also start a worker for it: `memberflow worker --serve QUEUE`"
)
#: An outcome stores this hint, and may be read long after the conflict has ended.
SEPARATE_CLUSTERS_HINT = (
    f"if this persists, back up each with `{save_snapshot_command((), 'FILE')}`, and compare their keys. "
    "Choose the one whose data you need, and stop and disable etcd on the others"
)


def select_cluster(cluster_by_url: Mapping[str, str], expected_id: str, previous_id: str) -> str:
    """
    Return the ID of the cluster that a status check is about, given the ID with which each URL has responded.

    With an `expected_id`, that is the result. Raises WrongCluster if only other clusters have responded.

    Without one, `previous_id`, the result of the last check, is preferred. Raises WrongCluster if several clusters have
    responded, and that is not one of them. The result is empty if none has responded.
    """
    found_ids = set(cluster_by_url.values())
    if expected_id:
        if found_ids and expected_id not in found_ids:
            raise wrong_cluster_error(cluster_by_url, expected_id)
        return expected_id
    if previous_id in found_ids:
        return previous_id
    if len(found_ids) > 1:
        raise _mixed_clusters_error(cluster_by_url)
    return next(iter(found_ids), "")


def require_recorded_cluster(endpoints: Mapping[str, str | MemberflowError], recorded_id: str) -> None:
    """
    Raise WrongCluster if no configured endpoint leads to the recorded cluster, and one leads to another.

    `endpoints` has the cluster ID or the error of each. One that responds without revealing its ID may still belong to
    the recorded cluster, so its error is raised instead: the operator must not be told to accept the other cluster.
    """
    cluster_by_url = {url: result for url, result in endpoints.items() if isinstance(result, str)}
    if recorded_id in cluster_by_url.values():
        return
    errors = [result for result in endpoints.values() if isinstance(result, MemberflowError)]
    for error in errors:
        if has_kind(error, *AUTH_ERRORS):
            raise error
    if not cluster_by_url:
        return
    for error in errors:
        if has_kind(error, Kind.NoLeader):  # a member issues no auth token during an election
            raise ClusterUnreachable(str(error))
    raise wrong_cluster_error(cluster_by_url, recorded_id)


def require_configured_id(change_cluster_id: str, configured_id: str) -> None:
    """Raise WrongCluster if the clusters file has an ID, and it is not the one that a change has started on."""
    if configured_id not in ("", change_cluster_id):
        raise WrongCluster(
            f"this change started on cluster {change_cluster_id}, but the clusters file has cluster_id {configured_id}"
        )


def require_unique_voter_ids(voter_by_url: Mapping[str, Member]) -> None:
    """
    Raise WrongCluster if one voter ID has different names or client URLs at two endpoints.

    `voter_by_url` has the voter at each endpoint, as it appears in its own member list. Every etcd that first starts
    with the default peer URL and token founds a cluster with the same cluster and member ID (etcd#8997).
    """
    for voter_id in sorted({voter.id for voter in voter_by_url.values()}):
        same_id = {url: voter for url, voter in voter_by_url.items() if voter.id == voter_id}
        if len({(voter.name, voter.client_urls) for voter in same_id.values()}) > 1:
            machines = sanitize_prose(", ".join(f"{same_id[url].name} at {url}" for url in sorted(same_id)))
            error = WrongCluster(f"separate clusters, each with its own data, respond as member {voter_id}: {machines}")
            error.hint = SEPARATE_CLUSTERS_HINT
            raise error


def refuse_changed_id(status: ClusterStatus, previous_id: str, file: object = "the clusters file") -> Refuse | None:
    """Refuse a cluster whose ID differs from `previous_id`, which is empty if there were no earlier changes."""
    if previous_id in ("", status.cluster_id):
        return None
    message = (
        f"the endpoints lead to cluster {status.cluster_id}, but earlier changes were made to cluster {previous_id}"
    )
    return Refuse(message, hint_for_other_cluster(status.cluster_id, file), Failure.WRONG_CLUSTER)


def hint_for_other_cluster(found_id: str, file: object) -> str:
    """Return both explanations for an unexpected cluster ID. `file` is the worker's clusters file."""
    return (
        f"if an outdated endpoint now belongs to another cluster, correct the endpoints in {file}. If the cluster was "
        f"restored or rebuilt instead, set this in its entry there: `{format_cluster_id_setting(found_id)}`"
    )


def wrong_cluster_error(cluster_by_url: Mapping[str, str], expected_id: str) -> WrongCluster:
    """Return the error for URLs of which none belongs to the expected cluster."""
    causes = (f"{url} belongs to cluster {i}, not to cluster {expected_id}" for url, i in cluster_by_url.items())
    error = WrongCluster("; ".join(causes))
    found_ids = set(cluster_by_url.values())
    if len(found_ids) == 1:
        error.found_id = found_ids.pop()
    return error


def _mixed_clusters_error(cluster_by_url: Mapping[str, str]) -> WrongCluster:
    """Return the error for endpoints that belong to different clusters, naming those in the minority."""
    (majority_id, top_count), (_, runner_up_count) = Counter(cluster_by_url.values()).most_common(2)
    is_tie = top_count == runner_up_count
    outliers = [url for url, found in cluster_by_url.items() if is_tie or found != majority_id]
    causes = "; ".join(f"{url} belongs to cluster {cluster_by_url[url]}" for url in outliers)
    if is_tie:
        return WrongCluster(causes)
    error = WrongCluster(f"{causes}, but the other endpoints belong to cluster {majority_id}")
    error.hint = (
        f"remove {join_words(outliers)} from `endpoints` in the clusters file; "
        "a removed member may have been restarted there as a new cluster"
    )
    return error


def describe_shared_id(clusters: Iterable[str], cluster_id: str) -> str:
    """Describe several names with one task queue that lead to one cluster ID. `SHARED_ID_HINT` gives the ways out."""
    return f"clusters {join_words(clusters)} have the same cluster ID ({cluster_id})"
