"""Idle connections are closed, and so are those of a discarded client."""

from __future__ import annotations

from pathlib import Path

from stub_members import client

from memberflow.etcd.client import EtcdClient
from memberflow.etcd.transport import connection, connection_pool, http_client
from memberflow.membership.etcd import ConnectionConfig
from support.harness.command import eventually


def connection_count(member):
    """Return the number of established connections to the member's client port."""
    entries = (
        entry.split() for family in ("tcp", "tcp6") for entry in Path(f"/proc/net/{family}").read_text().splitlines()
    )
    return sum(entry[2].endswith(f":{member.client_port:04X}") and entry[3] == "01" for entry in entries)


def test_idle_connection_is_closed(single, monkeypatch):
    """The next status check reconnects."""
    options = {**dict(connection._OPTIONS), "grpc.client_idle_timeout_ms": 3000}
    monkeypatch.setattr(connection, "_OPTIONS", tuple(options.items()))
    monkeypatch.setattr(http_client, "KEEPALIVE_TIMEOUT", 3)
    monkeypatch.setattr(connection_pool, "IDLE_TIMEOUT", 3)
    with client(single.client_url) as etcd:
        for _ in range(3):
            assert etcd.check_status().progress
            assert connection_count(single)
            eventually(lambda: not connection_count(single), "the connection to be closed")


def test_pages_share_a_connection(single):
    with client(single.client_url) as etcd:
        for _ in range(3):
            assert etcd.with_peer_connectivity(etcd.check_status()).connectivity.uptimes
        assert connection_count(single) == 2  # the other one is gRPC's


def test_discarded_client_closes_its_connections(single):
    """Clients are replaced when their certificates are renewed."""
    etcd = EtcdClient(ConnectionConfig((single.client_url,)))
    etcd.check_status()
    assert connection_count(single)
    del etcd
    eventually(lambda: not connection_count(single), "the connection to be closed")
