"""The cluster IDs in etcd's responses. `membership/rules/identity.py` decides which cluster is the right one."""

from __future__ import annotations

from collections.abc import Collection

from memberflow.etcd.parsing import hex_id
from memberflow.etcd.rpc import Responses
from memberflow.membership.reasons.errors import MemberflowError, WrongCluster
from memberflow.membership.rules.identity import select_cluster


def normalize_id(cluster_id: str) -> str:
    """Normalize a cluster ID to the form that etcd prints. An empty ID stays empty."""
    return hex_id(int(cluster_id, 16)) if cluster_id else ""


def agree_on_cluster(responses: Responses, seeds: Collection[str], expected: str = "", known: int = 0) -> int:
    """
    Return the ID that `select_cluster` chooses from these responses, or 0 if it chooses none. Raises WrongCluster.

    Unless an ID is `expected`, only the configured endpoints (`seeds`) count. `known` is the ID from the last check.
    """
    cluster_by_url = {
        url: hex_id(response.header.cluster_id)
        for url, response in responses.items()
        if not isinstance(response, MemberflowError) and response.header.cluster_id
    }
    if not expected:
        cluster_by_url = {url: found for url, found in cluster_by_url.items() if url in seeds}
    selected = select_cluster(cluster_by_url, expected, hex_id(known))
    return int(selected, 16) if selected else 0


def reject_other_clusters(responses: Responses, cluster_id: int) -> Responses:
    """Replace each response from another cluster with a WrongCluster error, so that it is never used as evidence."""
    checked = dict(responses)
    for url, response in responses.items():
        if not isinstance(response, MemberflowError) and response.header.cluster_id != cluster_id:
            checked[url] = WrongCluster(_describe_wrong_cluster(url, response.header.cluster_id))
    return checked


def _describe_wrong_cluster(url: str, cluster_id: int) -> str:
    if cluster_id == 0:
        return f"{url} is a gRPC proxy, not a member; use the members' own client URLs"
    return f"{url} belongs to cluster {cluster_id:x}"
