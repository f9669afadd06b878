"""Separate clusters can have the same cluster and member ID, as they do after a start with etcd's defaults."""

from __future__ import annotations

import time
from threading import Event

import pytest
from stub_members import StubMember, client

from memberflow.etcd.stubs import rpc_pb2
from memberflow.membership.reasons.errors import WrongCluster
from support.harness.command import eventually

CLUSTER_ID = 0xCDF818194E3A8C32
MEMBER_ID = 0x8E9E05C52164694D


@pytest.fixture
def lone_voter(request):
    """Return a function that creates a stub with etcd's default IDs. Requests fail until `started`, if any, is set."""

    def create(name: str, *, advertises_url: bool = True, delay: float = 0, started: Event | None = None) -> StubMember:
        def respond(method, _):
            if started and not started.is_set():
                return "not started"
            time.sleep(delay)
            header = rpc_pb2.ResponseHeader(cluster_id=CLUSTER_ID, member_id=MEMBER_ID)
            member = rpc_pb2.Member(ID=MEMBER_ID, name=name, clientURLs=[stub.url] if advertises_url else [])
            responses = {
                "Status": rpc_pb2.StatusResponse(header=header, version="3.6.0", leader=MEMBER_ID, raftTerm=2),
                "MemberList": rpc_pb2.MemberListResponse(header=header, members=[member]),
            }
            return responses.get(method, "not here")

        stub = StubMember(respond)
        request.addfinalizer(stub.close)
        return stub

    return create


def test_different_names_are_reported_sanitized_and_sorted_by_url(lone_voter):
    printed_names = {
        lone_voter("m1", advertises_url=False).url: "m1",
        lone_voter("m2`\n", advertises_url=False).url: "m2%60%0A",
    }
    first, second = sorted(printed_names)
    with client(second, first) as etcd, pytest.raises(WrongCluster) as caught:
        etcd.check_status()
    assert str(caught.value) == (
        "separate clusters, each with its own data, respond as member 8e9e05c52164694d: "
        f"{printed_names[first]} at {first}, {printed_names[second]} at {second}"
    )


def test_different_client_urls_reveal_clusters_with_the_same_name(lone_voter):
    endpoints = (lone_voter("default").url, lone_voter("default").url)
    with client(*endpoints) as etcd, pytest.raises(WrongCluster, match="separate clusters"):
        etcd.check_status()


def test_slower_cluster_fails_every_check(lone_voter):
    with client(lone_voter("m1").url, lone_voter("m2", delay=0.2).url) as etcd:
        for checker in (etcd, etcd, etcd.pinned_to(f"{CLUSTER_ID:x}")):
            with pytest.raises(WrongCluster, match="separate clusters"):
                checker.check_status()


def test_cluster_that_starts_later_is_never_believed_and_blocks_checks_until_it_stops(lone_voter):
    """A check need not wait for an endpoint that did not respond last time, so the first ones may still succeed."""
    started = Event()
    with client(lone_voter("new", started=started).url, lone_voter("founder").url) as etcd:

        def check_status() -> str:
            """Return the error message, or an empty string if the check has found the founder."""
            try:
                status = etcd.check_status()
            except WrongCluster as error:
                return str(error)
            assert [member.name for member in status.members] == ["founder"]
            return ""

        assert check_status() == ""
        started.set()
        eventually(check_status, "a status check to fail")
        assert "separate clusters" in check_status()
        started.clear()
        assert check_status() == ""


def test_url_that_is_not_configured_cannot_fail_the_check(lone_voter):
    forged = lone_voter("forged")
    with client(lone_voter("m1").url) as etcd:
        status = etcd.pinned_to(f"{CLUSTER_ID:x}", extra_endpoints=[forged.url]).check_status()
    assert forged.count("MemberList") == 1
    assert [member.name for member in status.members] == ["m1"]


def test_one_member_at_two_urls_is_one_cluster(single):
    urls = (single.client_url, f"http://localhost:{single.client_port}")
    with client(*urls) as etcd:
        [status] = etcd.check_status().statuses.values()
    assert status.urls == urls
