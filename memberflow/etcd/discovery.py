"""Finds the client URLs of a cluster in DNS, by etcd's own SRV names."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable

import dns.exception
import dns.resolver

from memberflow.membership.errors import ClusterUnreachable
from memberflow.membership.names import find_address

# Seconds for one question, and seconds until DNS is asked again.
DEADLINE = 2.0
CACHE_TTL = 60.0

_log = logging.getLogger("memberflow.clusters")


class Undiscovered(ClusterUnreachable):
    """DNS names no endpoint of the cluster."""

    hint = "`dig SRV NAME` shows the records (with ca: _etcd-client-ssl._tcp.DOMAIN, else _etcd-client._tcp.DOMAIN)"


class Discovery:
    """
    The client URLs behind a domain's SRV records. Threads may share it.

    With TLS these are the records of `_etcd-client-ssl._tcp`, without TLS those of `_etcd-client._tcp`: so DNS alone
    never decides that a connection has no TLS. While DNS does not answer, the last good answer stays in use.
    """

    def __init__(self, resolver: Callable[[], dns.resolver.Resolver] = dns.resolver.Resolver) -> None:
        self._resolver = resolver
        #: When each name was asked for, by the monotonic clock, and the last good answer.
        self._found: dict[str, tuple[float, tuple[str, ...]]] = {}

    def find(self, domain: str, *, tls: bool) -> tuple[str, ...]:
        """The client URLs, by priority. Raises Undiscovered when there are none, and none are known from before."""
        service, scheme = ("_etcd-client-ssl", "https") if tls else ("_etcd-client", "http")
        name = f"{service}._tcp.{domain}"
        asked, urls = self._found.get(name, (float("-inf"), ()))
        if time.monotonic() - asked < CACHE_TTL:
            return urls
        try:
            urls = self._ask(name, scheme)
        except Undiscovered as error:
            if not urls:
                raise
            _log.error("%s, and the last good answer is used: %s", error, ", ".join(urls))
        self._found[name] = (time.monotonic(), urls)
        return urls

    def _ask(self, name: str, scheme: str) -> tuple[str, ...]:
        try:
            answer = self._resolver().resolve(name, "SRV", lifetime=DEADLINE, search=False)
        except dns.exception.DNSException as error:
            told = str(error).partition("\n")[0] or type(error).__name__
            raise Undiscovered(f"discovery_srv: DNS gave no SRV record {name}: {told}") from None
        records = sorted(answer, key=lambda record: (record.priority, -record.weight, record.target.to_text()))
        hosts = [(record.target.to_text(omit_final_dot=True), record.port) for record in records]
        # A target that is the root says that there is no such service.
        addresses = (find_address(f"{scheme}://{host}:{port}") for host, port in hosts)
        urls = tuple(dict.fromkeys(str(address) for address in addresses if address))
        if not urls:
            raise Undiscovered(f"discovery_srv: the SRV record {name} names no host and port")
        return urls
