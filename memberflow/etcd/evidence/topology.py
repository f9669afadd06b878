"""What the client remembers between status checks about where the members can be reached."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field

from memberflow.etcd.transport.errors import Responses
from memberflow.membership.reasons.errors import MemberflowError


@dataclass(frozen=True)
class Topology:
    """An immutable snapshot of where a cluster's members can be reached, as of the last status check."""

    #: 0 before the first status check.
    cluster_id: int = 0
    #: The ID of the member at each client URL.
    member_by_url: dict[str, str] = field(default_factory=dict)
    #: The client URLs that the voters advertise.
    voter_urls: tuple[str, ...] = ()
    #: The client URLs that served a linearizable member list.
    readers: tuple[str, ...] = ()
    #: The leader's ID, or empty if no leader is known.
    leader: str = ""
    #: The URL at which the leader responded, or its advertised URL if it must not be queried. None if there is neither.
    leader_url: str | None = None
    #: The URL that served the member list in the status.
    list_url: str | None = None

    def filter_urls(self, urls: Iterable[str], avoid: Collection[str]) -> list[str]:
        """Return `urls` without duplicates, omitting those that `avoid` names by URL or by member ID."""
        return [url for url in dict.fromkeys(urls) if url not in avoid and self.member_by_url.get(url) not in avoid]


class UrlOwners:
    """
    The member that was last known at each client URL. For a configured endpoint, that outlasts the member's removal.

    Thread-safe without a lock: the mapping is replaced, never modified, and the last status check to finish wins.
    """

    def __init__(self) -> None:
        self._member_by_url: Mapping[str, str] = {}

    def update(self, topology: Topology, keep: Collection[str]) -> Mapping[str, str]:
        """Record the owners in `topology`, forget all others except for the URLs in `keep`, and return IDs by URL."""
        kept = {url: member_id for url, member_id in self._member_by_url.items() if url in keep}
        member_by_url = kept | topology.member_by_url
        self._member_by_url = member_by_url
        return member_by_url


class ResponsiveUrls:
    """
    The URLs at which the last read got a response, even if it came too late for its status check.

    Thread-safe without a lock: each URL is added or discarded in one operation, and the last read to finish wins.
    """

    def __init__(self) -> None:
        self._urls: set[str] = set()

    def __contains__(self, url: str) -> bool:
        return url in self._urls

    def record(self, responses: Responses) -> None:
        """Record the result of a read at each of its URLs."""
        for url, response in responses.items():
            if isinstance(response, MemberflowError):
                self._urls.discard(url)
            else:
                self._urls.add(url)

    def forget(self, urls: Iterable[str]) -> None:
        """Stop expecting a response from these URLs."""
        self._urls.difference_update(urls)
