"""The older versions of etcd: the same changes, what the preflight says of their bugs, and one that is too old."""

from __future__ import annotations

from contextlib import closing

import pytest

from memberflow.etcd.stubs import rpc_pb2
from support.harness import etcd_versions
from support.harness.auth import PASSWORD, credentials, enable_auth
from support.harness.core import eventually, follower
from tools.versions import courses
from tools.versions.courses import Mix


@pytest.fixture(scope="module")
def etcd_3_4():
    return etcd_versions.etcd_3_4()


@pytest.fixture(scope="module")
def etcd_3_5():
    return etcd_versions.etcd_3_5_1()


def removed(cluster):
    """The removals that etcd answered with OK."""
    return [call.code for call in cluster.sent("MemberRemove")].count("OK")


def test_every_change_in_the_middle_of_an_upgrade(harness):
    """
    A join whose promote answer is lost, a replacement, a removal of the leader: one call of each takes effect.

    `make versions` does the same on clusters of every version.
    """
    mix = Mix(("3.5", "3.5", "3.6"), "3.6", "3.6")
    cluster = courses.build(harness, mix)
    courses.join(cluster, mix)
    assert cluster.counts() == (1, 1, 0)
    courses.replace(cluster, mix)
    assert (cluster.counts()[1], removed(cluster)) == (2, 1)  # etcd may refuse others while links are younger than 5 s
    courses.remove(cluster, mix)
    assert (cluster.counts()[1], removed(cluster)) == (2, 2)
    assert list(cluster.roles().values()) == ["voter"] * 3


def test_a_join_with_auth_on_etcd_3_5(harness, etcd_3_5, tmp_path):
    """Its reads pass without a token (CVE-2026-33413), its changes do not: the worker authenticates by itself."""
    cluster = harness.cluster(binary=etcd_3_5)
    enable_auth(cluster)
    cluster.access = credentials(tmp_path, "root", PASSWORD)
    join = cluster.join(cluster.new_member())
    join.start_member()
    end = join.wait()
    assert (end.code, end.json["outcome"]) == (0, "promoted"), end
    assert cluster.counts() == (1, 1, 0)


def update(cluster, member_id, peer_url):
    """Somebody writes its peer URL anew. From then on, every list calls a learner a voter (etcd#21694)."""
    with closing(cluster.client(cluster.leader())) as client:
        asked = rpc_pb2.MemberUpdateRequest(ID=int(member_id, 16), peerURLs=[peer_url])
        client.clusterstub.MemberUpdate(asked, timeout=5)
    assert cluster.roles()[member_id] == "voter"


def test_a_learner_that_is_called_a_voter_before_its_start(harness, etcd_3_5):
    """A cancelled join takes it back all the same. It would keep etcd from adding any other member."""
    cluster = harness.cluster(binary=etcd_3_5)
    before = cluster.roles()
    join = cluster.join(cluster.new_member())
    join.member_env()
    update(cluster, cluster.id_of(join.new), "http://127.0.0.1:9")
    harness.cancel(cluster.workflow_id(join.new))
    end = join.wait()
    assert (end.json["outcome"], cluster.roles()) == ("cancelled", before), end


def test_a_learner_that_every_list_calls_a_voter(harness, etcd_3_5):
    """The join takes it out again, and names the release that mends it."""
    cluster = harness.cluster(binary=etcd_3_5)
    before = cluster.roles()
    join = cluster.join(cluster.new_member(), "--hold-before", "promote")
    join.start_member()
    workflow_id = cluster.workflow_id(join.new)
    eventually(lambda: harness.held(workflow_id), "the join to be held")
    update(cluster, cluster.id_of(join.new), join.new.peer_url)
    assert "3 voters and a learner" in harness.run("status", cluster.name).stdout
    harness.resume(workflow_id)
    end = join.wait()
    assert (end.code, end.json["outcome"]) == (1, "rolled-back"), end
    assert "3.5.31" in end.json["hint"]
    assert cluster.roles() == before


def test_the_plan_tells_of_its_bugs(harness, etcd_3_5):
    """They warn and do not refuse."""
    cluster = harness.cluster(binary=etcd_3_5)
    args = ("--peer-url", cluster.new_member().peer_url)
    plan = harness.run("join", cluster.name, "another", *args, "--dry-run", "--json").json
    versions = next(check for check in plan["checks"] if check["name"] == "versions")
    assert (plan["verdict"], versions["verdict"]) == ("go", "warn"), plan
    assert "etcd 3.5.1" in versions["reason"]


def test_one_that_is_too_old(harness, etcd_3_4):
    """It ignores `linearizable`, so no look at it could be trusted: each change is refused, and none proposed."""
    cluster = harness.cluster(binary=etcd_3_4)
    new, voter = cluster.new_member(), follower(cluster)
    before = cluster.roles()
    for end in (
        cluster.join(new).wait(),
        cluster.remove(voter.name).wait(),
        cluster.replace(voter.name, new).wait(),
        harness.run("join", cluster.name, new.name, "--peer-url", new.peer_url, "--dry-run", "--json"),
    ):
        assert end.code == 5, end
        assert "3.5 is the oldest supported version" in end.stdout, end
    assert (before, cluster.changes()) == (cluster.roles(), [])
