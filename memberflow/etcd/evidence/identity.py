"""The cluster IDs in etcd's responses. `membership/rules/identity.py` decides which cluster is the right one."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial

from memberflow.etcd.evidence.reads import STATUS_REQUEST, successful
from memberflow.etcd.parsing import hex_id
from memberflow.etcd.scheduler import Scheduler
from memberflow.etcd.transport.auth import Issuers, Token
from memberflow.etcd.transport.errors import Responses
from memberflow.etcd.transport.rpc import RpcClient
from memberflow.membership.etcd import ConnectionConfig
from memberflow.membership.model.status import ClusterStatus, Member
from memberflow.membership.names import parse_url
from memberflow.membership.reasons.errors import MemberflowError, WrongCluster
from memberflow.membership.reasons.etcd_errors import Kind, has_kind
from memberflow.membership.rules.identity import select_cluster

# The timeout in seconds for asking an endpoint for its cluster ID.
IDENTIFY_TIMEOUT = 2.0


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


def find_confirming_endpoint(config: ConnectionConfig, status: ClusterStatus, token: Token | None) -> str | None:
    """
    Return a configured endpoint that leads to the cluster of `status`, or None if that check does not show one.

    A member's own IP address needs no further request. A name or a load balancer may have been pointed at another
    cluster while the connection stayed open, so it is asked again on a new connection, with the worker's `token`.
    """
    responding = [url for member in status.statuses.values() for url in member.urls if url in config.endpoints]
    advertised = {url for member in status.members for url in member.client_urls}
    for url in responding:
        if url in advertised and parse_url(url).ip:
            return url
    if responding and _read_cluster_id(config, responding[0], token) == status.cluster_id:
        return responding[0]
    return None


def require_one_cluster(
    config: ConnectionConfig, scheduler: Scheduler, responses: Responses, members: Collection[Member]
) -> None:
    """
    Raise WrongCluster or AuthFailed if the token of a first status check has hidden a second cluster.

    Without a known ID, the token comes from the first endpoint that accepts the password, which may be outdated. The
    endpoints of any other cluster then fail without revealing their ID. `responses` are the check's Status responses,
    and `members` is its member list.
    """
    advertised = {url for member in members for url in member.client_urls}
    unlisted = [url for url in config.endpoints if url not in advertised]
    hidden = [url for url in unlisted if has_kind(responses.get(url), Kind.InvalidAuthToken, Kind.DeadlineExceeded)]
    cluster_by_url = {
        url: hex_id(response.header.cluster_id)
        for url, response in successful(responses).items()
        if url in config.endpoints
    }
    for url, result in identify_endpoints(config, scheduler, hidden).items():
        if isinstance(result, str):
            cluster_by_url[url] = result
        elif has_kind(result, Kind.AuthFailed):
            raise result
    select_cluster(cluster_by_url, expected_id="", previous_id="")


def identify_endpoints(
    config: ConnectionConfig, scheduler: Scheduler, urls: Collection[str]
) -> dict[str, str | MemberflowError]:
    """
    Return the cluster ID or the error of each of these endpoints, on a new connection and with a token of its own.

    Another cluster would reject the worker's token or, if it was restored from a snapshot, let the request time out.
    """
    results = scheduler.gather(partial(_read_cluster_id, config, url, None) for url in urls)
    return dict(zip(urls, results, strict=True))


def _read_cluster_id(config: ConnectionConfig, url: str, token: Token | None) -> str | MemberflowError:
    """Ask an endpoint for its cluster ID on a new connection. Without `token`, log in there if a user is configured."""
    rpc = RpcClient(config)
    rpc.auth.token = token
    issuers = Issuers([] if token else [url])
    response = rpc.read([url], "Status", STATUS_REQUEST, IDENTIFY_TIMEOUT, issuers)[url]
    if isinstance(response, MemberflowError):
        return response
    return hex_id(response.header.cluster_id) or WrongCluster(_describe_wrong_cluster(url, 0))
