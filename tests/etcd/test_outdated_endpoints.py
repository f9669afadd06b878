"""A status check does not wait for an endpoint whose machine is gone, unless it may be the only way to a member."""

from __future__ import annotations

import time
from contextlib import ExitStack, closing
from threading import Event

import pytest
from stub_members import StubMember

from memberflow.etcd.client import EtcdClient
from memberflow.etcd.evidence import status_check
from memberflow.etcd.stubs import rpc_pb2
from memberflow.membership.etcd import ConnectionConfig
from memberflow.membership.reasons.errors import WrongCluster
from support.harness.command import eventually

CLUSTER_ID = 0xC0FFEE
# Much longer than a check of the quick endpoints takes, and shorter than a request's timeout.
SLOW = 1.0


@pytest.fixture
def servers():
    with ExitStack() as stack:
        yield lambda server: stack.enter_context(closing(server))


def member(member_id: int, *member_ids: int, delay: float = 0.0, cluster_id: int = CLUSTER_ID) -> StubMember:
    """Return a voter that lists itself and `member_ids`. None of them advertises a client URL."""
    header = rpc_pb2.ResponseHeader(cluster_id=cluster_id, member_id=member_id)
    members = [rpc_pb2.Member(ID=i, name=f"etcd-{i:x}") for i in (member_id, *member_ids)]

    def respond(method: str, _: str):
        if method != "Status":
            return rpc_pb2.MemberListResponse(header=header, members=members)
        time.sleep(delay)
        return rpc_pb2.StatusResponse(header=header, version="3.6.0", leader=0xA, raftTerm=2)

    return StubMember(respond)


@pytest.mark.parametrize("checked_by", ["the same client", "the client of another change"])
def test_check_does_not_wait_for_outdated_endpoint_once_the_worker_has_seen_the_cluster(
    servers, monkeypatch, checked_by
):
    is_gone, release = Event(), Event()

    def hang_if_gone(*_: str) -> str:
        if is_gone.is_set():
            release.wait(30)
        return "not here"

    voter, gone = servers(member(0xA)), servers(StubMember(hang_if_gone))
    monkeypatch.setattr(status_check, "REQUEST_TIMEOUT", 30)
    monkeypatch.setattr(status_check, "STATUS_CHECK_TIMEOUT", 60)
    etcd = EtcdClient(ConnectionConfig((gone.url, voter.url)))
    if checked_by == "the same client":
        etcd.check_status()
    else:
        etcd.pinned_to("c0ffee").check_status()
        etcd = etcd.pinned_to("c0ffee")
    is_gone.set()
    started = time.monotonic()
    status = etcd.check_status()
    elapsed = time.monotonic() - started
    release.set()
    assert list(status.statuses) == ["a"]
    assert elapsed < 15


def after_first_check(quick: StubMember, slow: StubMember) -> EtcdClient:
    """Return a client that has seen the cluster, but has had no response from the `slow` endpoint."""
    etcd = EtcdClient(ConnectionConfig((quick.url, slow.url), cluster_id="c0ffee"))
    etcd.check_status(avoid=[slow.url])
    return etcd


def test_slow_endpoint_is_waited_for_if_it_is_the_only_way_to_a_member(servers):
    near, far = servers(member(0xA, 0xB)), servers(member(0xB, 0xA, delay=SLOW))
    status = after_first_check(near, far).check_status()
    assert list(status.statuses) == ["a", "b"]
    assert status.readers == ("a", "b")


def test_slow_second_endpoint_of_a_member_is_found_by_a_check_of_all_endpoints(servers):
    """Otherwise, `status` would call it outdated."""
    near, far = servers(member(0xA)), servers(member(0xA, delay=SLOW))
    status = after_first_check(near, far).check_status(all_endpoints=True)
    assert set(status.statuses["a"].urls) == {near.url, far.url}


def test_slow_endpoint_of_another_cluster_is_waited_for_while_cluster_id_is_unknown(servers):
    near, far = servers(member(0xA)), servers(member(0xB, delay=SLOW, cluster_id=0xBAD))
    with pytest.raises(WrongCluster):
        EtcdClient(ConnectionConfig((near.url, far.url))).check_status()


def test_endpoint_that_responds_late_is_waited_for_from_then_on(servers):
    """After a recovery with --force-new-cluster, the other members have come back with their old data."""
    forced, returned = servers(member(0xD)), servers(member(0xA, 0xB, delay=SLOW))
    etcd = after_first_check(forced, returned)
    eventually(lambda: etcd.check_status().list_conflicts, "a check to report the other member list", 20)


def test_client_finds_the_voters_that_a_change_has_added(servers):
    """The clusters file has only the endpoint of a member that has been replaced."""
    old, new = member(0xA), servers(member(0xB))
    etcd = EtcdClient(ConnectionConfig((old.url,)))
    etcd.check_status()
    old.close()
    etcd.pinned_to("c0ffee", [new.url]).check_status()
    assert [m.id for m in etcd.members()] == ["b"]


@pytest.mark.parametrize("known_from", ["the clusters file", "a change"])
def test_first_check_waits_for_every_endpoint_although_cluster_id_is_known(servers, known_from):
    """The quickest endpoint is a member that was restarted with --force-new-cluster, and so has the same ID."""
    forced = servers(member(0xD))
    real = [servers(member(i, *{0xA, 0xB} - {i}, delay=SLOW)) for i in (0xA, 0xB)]
    endpoints = (forced.url, *(m.url for m in real))
    etcd = EtcdClient(ConnectionConfig(endpoints, cluster_id="c0ffee" if known_from == "the clusters file" else ""))
    assert etcd.pinned_to("c0ffee" if known_from == "a change" else "").check_status().list_conflicts
