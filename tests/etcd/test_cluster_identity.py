"""Whose answers count: a change knows its cluster by ID, and finds it where its voters were seen."""

from __future__ import annotations

from dataclasses import replace

import pytest
from stub_members import StubMember, client, stub_voter

from memberflow.etcd.rpc import Page
from memberflow.etcd.stubs import rpc_pb2
from memberflow.local.processes import free_port
from memberflow.membership.errors import ClusterUnreachable, WrongCluster
from memberflow.membership.etcd_errors import Kind
from support.checks.etcd_errors import raises_etcd_error

OURS, OTHERS = 0xC0FFEE, 0xBAD


@pytest.fixture
def ours():
    """A voter of the cluster that the change began on."""
    server = stub_voter(OURS, 0xA)
    yield server
    server.close()


@pytest.fixture
def others():
    """A voter of somebody else's cluster."""
    server = stub_voter(OTHERS, 0xB)
    yield server
    server.close()


def test_another_clusters_answers_are_never_evidence(ours, others):
    """The endpoints belong to two clusters: a change sees its own alone, and without a change it is an error."""
    with client(others.url, ours.url) as etcd:
        status = etcd.pinned_to("c0ffee").check_status()
        assert (status.cluster_id, [*status.statuses]) == ("c0ffee", ["a"])
        with pytest.raises(WrongCluster):
            etcd.check_status()


def test_a_look_in_which_only_another_cluster_answers_fails(others):
    """A DNS name that moved, say: what answers there is not the cluster of this change."""
    with client(others.url) as etcd, pytest.raises(WrongCluster, match="for cluster bad, not for cluster c0ffee"):
        etcd.pinned_to("c0ffee").check_status()


def test_an_id_in_the_clusters_file_holds_from_the_first_look(others):
    """It is compared as a number, whatever its case and padding."""
    with client(others.url, cluster_id="C0FFEE") as etcd, pytest.raises(WrongCluster):
        etcd.check_status()
    with client(others.url, cluster_id="0BAD") as etcd:
        assert etcd.check_status().cluster_id == "bad"
        with pytest.raises(WrongCluster, match="began on cluster c0ffee, and the clusters file says cluster_id bad"):
            etcd.pinned_to("c0ffee").check_status()


def test_a_change_finds_its_cluster_where_its_voters_were(ours):
    """Every configured endpoint is gone; a worker that starts anew has nothing but what the change remembers."""
    gone = f"http://127.0.0.1:{free_port()}"
    with client(gone) as etcd:
        with pytest.raises(ClusterUnreachable):
            etcd.check_status()
        assert etcd.pinned_to("c0ffee", extra_endpoints=[ours.url]).check_status().readers == ("a",)
        with pytest.raises(ClusterUnreachable):
            etcd.check_status()


def test_a_remembered_url_of_another_cluster_is_no_evidence(ours, others):
    """The address was given to somebody else meanwhile."""
    with client(ours.url) as etcd:
        status = etcd.pinned_to("c0ffee", extra_endpoints=[others.url]).check_status()
    assert (status.cluster_id, status.readers) == ("c0ffee", ("a",))


def test_a_change_acts_on_its_own_look(ours, others):
    """Another change of the same name looked at another cluster in between: its leader is not sent this act."""
    with client(ours.url) as etcd:
        change = etcd.pinned_to("c0ffee")
        change.check_status()
        other = etcd.pinned_to("bad", extra_endpoints=[others.url])
        other._access = replace(other._access, endpoints=(others.url,))
        assert other.check_status().cluster_id == "bad"
        with raises_etcd_error(Kind.Unrecognized):
            change.add_learner(("http://10.0.0.9:2380",), 1)
    assert (ours.count("MemberAdd"), others.count("MemberAdd")) == (1, 0)


def test_without_an_expected_id_nothing_else_is_asked(ours):
    """An address from a request proves nothing by itself."""
    silent = StubMember(lambda *_: "not here")
    with client(ours.url) as etcd:
        etcd.pinned_to("", extra_endpoints=[silent.url]).check_status()
    assert silent.requests == []
    silent.close()


def test_a_member_that_left_is_remembered_and_not_asked(monkeypatch):
    """IDs never come back, so one that raft doesn't know has left also while raft's page can't be read."""
    gone = StubMember(lambda *_: "not here")
    rows = [rpc_pb2.Member(ID=0xA, name="a"), rpc_pb2.Member(ID=0xB, name="b", clientURLs=[gone.url])]
    header = rpc_pb2.ResponseHeader(cluster_id=OURS, member_id=0xA)
    ours = stub_voter(OURS, 0xA, MemberList=rpc_pb2.MemberListResponse(header=header, members=rows))
    page = b'{"raft.status": {"progress": {"a": {"match": 1, "state": "StateReplicate"}}}}'
    with client(ours.url) as etcd:
        monkeypatch.setattr(etcd._rpc, "page", lambda *_: Page(page))
        assert [m.id for m in etcd.check_status().voters] == ["a"]
        asked = gone.count("Status")
        monkeypatch.setattr(etcd._rpc, "page", lambda *_: Page())
        assert [m.id for m in etcd.pinned_to("c0ffee").check_status().voters] == ["a"]
        assert gone.count("Status") == asked
    gone.close()
    ours.close()
