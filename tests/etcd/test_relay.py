"""The relay on a real member: what it spoils, and what it knows of the calls that came by."""

from __future__ import annotations

import socket
from contextlib import closing

import pytest
from stub_members import client

from memberflow.local import loopback
from memberflow.local.processes import free_port
from memberflow.membership.errors import ClusterUnreachable
from memberflow.membership.etcd_errors import Kind
from support.checks.etcd_errors import raises_etcd_error
from support.harness.core import eventually
from support.harness.relay import Fault, Relay


def test_plain_http_is_spoilt_too(harness):
    """Once the fault is used up, it works again."""
    cluster = harness.cluster()
    relay = cluster.relays[cluster.leader().name]
    page = f"http://127.0.0.1:{relay.port}/debug/vars"
    assert b"raft.status" in loopback.get(page, timeout=5)
    relay.inject(fault := Fault("GET /debug/vars", "refuse"))
    with pytest.raises(OSError):  # noqa: PT011  (a broken connection has many names)
        loopback.get(page, timeout=5)
    assert [c.forwarded for c in relay.calls if c.method == "GET /debug/vars"] == [False]
    assert (fault.hits, fault.times) == (1, 0)
    assert b"raft.status" in loopback.get(page, timeout=5)


def test_its_end_closes_its_connections():
    """A caller then hears at once that it is gone. An open connection would be left to the garbage collection."""
    relay = Relay(free_port(), free_port())
    relay.start()
    with closing(socket.create_connection(("127.0.0.1", relay.port), timeout=10)) as connection:
        connection.sendall(b"GE")  # not enough to know the protocol
        eventually(lambda: relay.connections, "the connection")
        relay.stop()
        assert connection.recv(1) == b""


def test_a_change_is_known_by_its_member(harness):
    """Whatever became of its answer: peer URL and ID of an add, the ID of what follows."""
    cluster = harness.cluster()
    new = cluster.new_member()
    with client(*cluster.endpoints()) as etcd:
        etcd.check_status()
        added = etcd.add_learner((new.peer_url,), 5)
        with raises_etcd_error(Kind.LearnerNotReady):
            etcd.promote(added.id, 5)
        etcd.remove(added.id, 5)
    changes = [(c.subject, c.member_id, c.code) for c in cluster.changes()]
    assert changes == [
        (new.peer_url, added.id, "OK"),
        (added.id, added.id, "FAILED_PRECONDITION"),
        (added.id, added.id, "OK"),
    ]


def test_a_call_that_its_caller_gives_up_has_ended(harness):
    """A call that counts as under way for ever would look like one that came later."""
    cluster = harness.cluster()
    relay = cluster.relays[cluster.leader().name]
    relay.inject(Fault("Status", "delay", seconds=60))
    with client(*cluster.endpoints()) as etcd:
        etcd.check_status()
    [given_up] = [call for call in relay.calls if call.fault == "delay"]
    eventually(lambda: given_up.ended, "the relay to hear that the caller gave up", 5)


def test_a_fault_tells_whether_it_was_used(harness):
    """One that no call came for was no trouble to anybody."""
    cluster = harness.cluster()
    cluster.inject(Fault("Status", "refuse", times=1), Fault("MemberRemove", "lose"))
    with client(*cluster.endpoints()) as etcd, pytest.raises(ClusterUnreachable):
        etcd.check_status()
    assert [f.method for f in cluster.unused_faults()] == ["MemberRemove"]
