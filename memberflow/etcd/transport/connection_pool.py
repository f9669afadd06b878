"""Keeps one connection per endpoint of a cluster, and replaces those that are idle or may lead to the wrong server."""

from __future__ import annotations

import time
from collections.abc import Iterable

from memberflow.etcd.transport.connection import IDLE_TIMEOUT, Connection
from memberflow.etcd.transport.diagnostics import check_certificate
from memberflow.membership.etcd import ConnectionConfig
from memberflow.membership.names import try_parse_url

# A connection is replaced after a failure only once it is this many seconds old.
MIN_CONNECTION_AGE = 0.5


class ConnectionPool:
    """
    The connections to the endpoints of one cluster.

    Threads share it without a lock, because its dictionary is replaced and never modified. If two threads replace it at
    once, one of the updates is lost, and the next request or failure repeats it.
    """

    def __init__(self, config: ConnectionConfig) -> None:
        self._config = config
        self._connections: dict[str, Connection] = {}

    def __len__(self) -> int:
        return len(self._connections)

    def get(self, url: str, timeout: float) -> Connection:
        """
        Return the connection to an endpoint. Raises the MemberflowError that rules out sending requests to it.

        An idle connection is replaced. The certificate of a new one is verified within `timeout` seconds.
        """
        connection = self._connections.get(url)
        if connection is None or _is_idle(connection):
            connection = Connection(url, self._config)
            in_use = {other.url: other for other in self._connections.values() if not _is_idle(other)}
            self._connections = {**in_use, url: connection}
        connection.last_used = time.monotonic()
        if connection.is_verified:
            return connection
        if error := check_certificate(connection, self._config, timeout):
            raise error
        return connection

    def is_ready(self, url: str) -> bool:
        """Return whether the endpoint has a verified connection that has not gone idle, so `get` will not block."""
        connection = self._connections.get(url)
        return connection is not None and connection.is_verified and not _is_idle(connection)

    def reconnect(self, urls: Iterable[str], min_age: float = MIN_CONNECTION_AGE) -> list[str]:
        """
        Discard the connections to those of `urls` that are at least `min_age` seconds old. Return their URLs.

        A load balancer chooses a member for each connection, so only a new one can lead to another member.
        """
        connections = self._connections
        cutoff = time.monotonic() - min_age
        discarded = [url for url in urls if url in connections and connections[url].created_at <= cutoff]
        if discarded:
            self._connections = {url: connection for url, connection in connections.items() if url not in discarded}
        return discarded

    def resolve_again(self, urls: Iterable[str]) -> list[str]:
        """
        Like `reconnect`, but only for those of `urls` at which gRPC may not recover by itself.

        gRPC resolves a DNS name at most every 30 s, and not at all while it is connected to the old address. That may
        have gone silent, or belong to another member by now. A connection that is pinned to a certificate is discarded
        too, because the member may have another one.
        """
        pinned = {url for url, connection in self._connections.items() if connection.is_pinned}
        return self.reconnect(url for url in urls if url in pinned or _has_dns_name(url))


def _is_idle(connection: Connection) -> bool:
    return time.monotonic() - connection.last_used >= IDLE_TIMEOUT


def _has_dns_name(url: str) -> bool:
    address = try_parse_url(url)
    return address is not None and not address.ip
