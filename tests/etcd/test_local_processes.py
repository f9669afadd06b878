"""Port allocation and process cleanup, on which the demo and all other tests rely."""

from __future__ import annotations

import socket
from itertools import islice
from pathlib import Path

import pytest

from memberflow.local.etcd_cluster import LocalMember, LocalStartupError, bootstrap
from memberflow.local.processes import claimed_ports, free_port


def test_free_ports_are_unique_and_not_ephemeral():
    """The kernel could assign an ephemeral port to an outgoing connection."""
    low, high = map(int, Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split())
    ports = [free_port() for _ in range(100)]
    assert len(set(ports)) == 100
    assert not [port for port in ports if low <= port <= high]


def test_port_in_use_is_skipped():
    port = free_port()
    with socket.create_server(("127.0.0.1", port + 1)):
        assert free_port() != port + 1


def test_concurrent_allocators_claim_disjoint_ports():
    """Both start at the same offset, and none of the ports is bound yet."""
    first, second = ({*islice(claimed_ports(7), 120)} for _ in range(2))
    assert len(first) == len(second) == 120
    assert not first & second


def test_failed_bootstrap_leaves_no_processes(etcd_binary, tmp_path):
    """The error gives the cause, and the members that did start are stopped."""
    members = [LocalMember(f"etcd-{n}", etcd_binary, tmp_path / f"etcd-{n}") for n in (1, 2, 3)]
    with (
        socket.create_server(("127.0.0.1", members[1].peer_port)),
        pytest.raises(LocalStartupError, match="address already in use"),
    ):
        bootstrap(members, "taken")
    started = [m.process for m in members if m.process]
    assert started
    assert all(process.exit_code() is not None for process in started)
