"""Connections cost files: unused ones are closed, and a replaced client keeps none."""

from __future__ import annotations

from pathlib import Path

from stub_members import client

from memberflow.etcd import connection, rpc
from memberflow.etcd.client import EtcdClient
from memberflow.membership.etcd import ConnectionConfig
from support.harness.command import eventually


def connections(member):
    """How many connections to the member's client port are open."""
    rows = (row.split() for family in ("tcp", "tcp6") for row in Path(f"/proc/net/{family}").read_text().splitlines())
    return sum(row[2].endswith(f":{member.client_port:04X}") and row[3] == "01" for row in rows)


def test_an_unused_cluster_costs_no_file(single, monkeypatch):
    """A while after the last look; the next look opens what it needs."""
    options = {**dict(connection._OPTIONS), "grpc.client_idle_timeout_ms": 3000}
    monkeypatch.setattr(connection, "_OPTIONS", tuple(options.items()))
    monkeypatch.setattr(rpc, "IDLE_TIMEOUT", 3)
    with client(single.client_url) as etcd:
        for _ in range(3):
            assert etcd.check_status().progress
            assert connections(single)
            eventually(lambda: not connections(single), "the connection to be closed")


def test_a_replaced_client_keeps_no_connection(single):
    """Its certificates were renewed."""
    etcd = EtcdClient(ConnectionConfig((single.client_url,)))
    etcd.check_status()
    assert connections(single)
    del etcd
    eventually(lambda: not connections(single), "the connection to be closed")
