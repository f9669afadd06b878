"""
Peer URLs in the spelling of the cluster.

Etcd keeps a URL as it was written, and an address has many spellings: in capitals, by a DNS name, by an IP address.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain

from memberflow.membership.checks import Check
from memberflow.membership.etcd import Etcd
from memberflow.membership.model import ClusterStatus
from memberflow.membership.names import host_port_of
from memberflow.membership.verdicts import Pass


def normalize_peer_urls(etcd: Etcd, status: ClusterStatus, peer_urls: tuple[str, ...]) -> tuple[str, ...]:
    """
    The same peer URLs. Where one leads to the address of a listed peer URL, it is spelled as in the member list.

    A name with the addresses of two members becomes the URLs of both, so that it is refused and not taken for one.
    """
    owners = {url: member.id for member in status.members for url in member.peer_urls}
    listed = {url: place for url in owners if (place := host_port_of(url))}
    asked = {url: place for url in peer_urls if url not in listed and (place := host_port_of(url))}
    if not asked:
        return peer_urls
    ports = {port for _, port in asked.values()}
    known = etcd.resolve(host for host, port in (*asked.values(), *listed.values()) if port in ports)

    def spelled(url: str) -> Iterable[str]:
        host, port = asked.get(url, ("", 0))
        own = known.get(host, frozenset())
        same = {
            owners[theirs]: theirs
            for theirs, (other, at) in listed.items()
            if at == port and (other == host or own & known.get(other, frozenset()))
        }
        return same.values() or (url,)

    return tuple(dict.fromkeys(chain.from_iterable(map(spelled, peer_urls))))


def check_url_spelling(name: str, asked: tuple[str, ...], listed: tuple[str, ...]) -> tuple[Check, ...]:
    """A remark only where etcd writes a member's peer URLs in another way."""
    if asked == listed:
        return ()
    evidence = f"{name} at {', '.join(asked)} is known to etcd as {', '.join(listed)}: the same address"
    return (Check("spelling", Pass(evidence, "write it as etcd does, so that both can be compared by eye")),)
