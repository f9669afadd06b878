"""Whether the worker will be able to ask a new member for its status. It never promotes one that it cannot ask."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import replace

from memberflow.membership.allow import Allow, is_allowed_host
from memberflow.membership.checks import Check, endpoints_for, format_endpoints_setting
from memberflow.membership.failures import Failure
from memberflow.membership.model import ClusterStatus, shared_client_urls
from memberflow.membership.names import parse_url, try_parse_url
from memberflow.membership.verdicts import Refuse


def check_new_members_reachable(
    status: ClusterStatus, peer_urls_by_member: Iterable[Collection[str]], endpoints: Collection[str], allow: Allow
) -> tuple[Check, ...]:
    """
    Refuse new members that need an entry in the clusters file and have none.

    A member's client URL is unknown until it has started, so it is assumed to be on the host of one of its peer URLs.
    """
    missing = [urls for urls in peer_urls_by_member if urls and not _is_listed(status, urls, endpoints)]
    shared_urls = shared_client_urls(status.voters)
    if endpoints and shared_urls and shared_urls.issuperset(status.voter_urls):
        cause = f"the members advertise only {', '.join(sorted(shared_urls))}, which does not lead to a particular one"
        alternative = ""
    elif status.has_plaintext_auth:
        missing = [urls for urls in missing if not any(is_allowed_host(url, allow.peer_urls or ()) for url in urls)]
        cause = "without TLS, the auth token is sent only to addresses that the clusters file vouches for"
        alternative = ". To vouch for all future members instead, set `allow.peer_urls`"
    else:
        return ()
    if not missing:
        return ()
    peer_urls = [next(iter(urls)) for urls in missing]
    setting = format_endpoints_setting([*endpoints, *(_guess_client_url(url, endpoints) for url in peer_urls)])
    refusal = Refuse(
        f"the worker could not ask a new member at {', '.join(peer_urls)} for its status: {cause}",
        f"add its own client URL to the clusters file: `{setting}`{alternative}",
        Failure.NEW_MEMBER_UNREACHABLE,
    )
    return (Check("new member", refusal),)


def _is_listed(status: ClusterStatus, peer_urls: Collection[str], endpoints: Collection[str]) -> bool:
    """Return whether the member already responds at a URL of its own, or an unclaimed endpoint is on its host."""
    existing = status.with_peer_urls(tuple(peer_urls))
    if any(m.id in status.statuses and status.endpoints_of(m.id) for m in existing):
        return True
    claimed = endpoints_for(status, endpoints, *(m for m in status.members if m not in existing))
    hosts = {parse_url(url).host_port[0] for url in endpoints if url not in claimed}
    return any(address.host_port[0] in hosts for address in map(try_parse_url, peer_urls) if address)


def _guess_client_url(peer_url: str, endpoints: Collection[str]) -> str:
    """Return a URL like the endpoints on the host of `peer_url`, with the placeholder PORT if their ports differ."""
    first, *others = map(parse_url, endpoints)
    url = str(replace(first, host=parse_url(peer_url).host))
    return url if all(other.port == first.port for other in others) else f"{url.rpartition(':')[0]}:PORT"
