"""Older etcd versions: changes work, the preflight warns about known bugs, and 3.4 is refused."""

from __future__ import annotations

from contextlib import closing

import pytest

from memberflow.etcd.stubs import rpc_pb2
from support.harness import etcd_versions
from support.harness.auth import PASSWORD, credentials, enable_auth
from support.harness.core import eventually, follower
from tools.versions import scenarios
from tools.versions.scenarios import VersionMix


@pytest.fixture(scope="module")
def etcd_3_4():
    return etcd_versions.etcd_3_4()


@pytest.fixture(scope="module")
def etcd_3_5():
    return etcd_versions.old_binary("3.5.1")


def accepted_removals(cluster):
    """Return the number of MemberRemove requests that etcd accepted."""
    return [request.code for request in cluster.sent("MemberRemove")].count("OK")


def test_all_operations_work_on_mixed_version_cluster(harness):
    """
    Each mutation takes effect once, in a join with a lost response, a replacement and a removal of the leader.

    `make versions` runs the same changes against every supported version.
    """
    mix = VersionMix(("3.5", "3.5", "3.6"), "3.6", "3.6")
    cluster = scenarios.build_cluster(harness, mix)
    scenarios.join(cluster, mix)
    assert cluster.counts() == (1, 1, 0)
    scenarios.replace(cluster, mix)
    # etcd may reject additional removals while its peer connections are younger than 5s.
    assert cluster.counts()[1] == 2
    assert accepted_removals(cluster) == 1
    scenarios.remove(cluster, mix)
    assert cluster.counts()[1] == 2
    assert accepted_removals(cluster) == 2
    assert list(cluster.roles().values()) == ["voter"] * 3


def test_join_authenticates_on_etcd_3_5(harness, etcd_3_5, tmp_path):
    """etcd 3.5 serves reads without a token (CVE-2026-33413) but not mutations, so the worker must log in itself."""
    cluster = harness.cluster(binary=etcd_3_5)
    enable_auth(cluster)
    cluster.access = credentials(tmp_path, "root", PASSWORD)
    new = cluster.new_member()
    cluster.extra_endpoints = [new.advertised]
    join = cluster.join(new)
    join.start_member()
    result = join.wait()
    assert result.code == 0, result
    assert result.json["outcome"] == "promoted", result
    assert cluster.counts() == (1, 1, 0)


def update_peer_url(cluster, member_id, peer_url):
    """Update a learner's peer URL, after which every member lists it as a voter (etcd#21694)."""
    with closing(cluster.client(cluster.leader())) as client:
        request = rpc_pb2.MemberUpdateRequest(ID=int(member_id, 16), peerURLs=[peer_url])
        client.clusterstub.MemberUpdate(request, timeout=5)
    assert cluster.roles()[member_id] == "voter"


def test_rollback_removes_unstarted_learner_listed_as_voter(harness, etcd_3_5):
    """If it were left behind, the learner would prevent etcd from adding any other member."""
    cluster = harness.cluster(binary=etcd_3_5)
    before = cluster.roles()
    join = cluster.join(cluster.new_member())
    join.member_env()
    update_peer_url(cluster, cluster.id_of(join.new), "http://127.0.0.1:9")
    harness.cancel(cluster.workflow_id(join.new))
    result = join.wait()
    assert result.json["outcome"] == "cancelled", result
    assert cluster.roles() == before, result


def test_join_rolls_back_learner_listed_as_voter(harness, etcd_3_5):
    """The hint names the etcd release that fixes the bug."""
    cluster = harness.cluster(binary=etcd_3_5)
    before = cluster.roles()
    join = cluster.join(cluster.new_member(), "--hold-before", "promote")
    join.start_member()
    workflow_id = cluster.workflow_id(join.new)
    eventually(lambda: harness.held(workflow_id), "the join to wait for approval")
    update_peer_url(cluster, cluster.id_of(join.new), join.new.peer_url)
    assert "3/3 voters healthy, 1 learner" in harness.run("status", cluster.name).stdout
    harness.resume(workflow_id)
    result = join.wait()
    assert result.code == 1, result
    assert result.json["outcome"] == "rolled-back", result
    assert "3.5.31" in result.json["hint"]
    assert cluster.roles() == before


def test_dry_run_warns_about_known_etcd_bugs(harness, etcd_3_5):
    """Known bugs cause a warning, not a refusal."""
    cluster = harness.cluster(binary=etcd_3_5)
    args = ("--peer-url", cluster.new_member().peer_url)
    plan = harness.run("join", cluster.name, "another", *args, "--dry-run", "--json").json
    versions = next(check for check in plan["checks"] if check["name"] == "versions")
    assert plan["verdict"] == "go", plan
    assert versions["verdict"] == "warn", plan
    assert "etcd 3.5.1" in versions["reason"]


def test_etcd_3_4_is_refused(harness, etcd_3_4):
    """etcd 3.4 ignores `linearizable`, so its status checks cannot be trusted. No mutation is sent."""
    cluster = harness.cluster(binary=etcd_3_4)
    new, voter = cluster.new_member(), follower(cluster)
    before = cluster.roles()
    for result in (
        cluster.join(new).wait(),
        cluster.remove(voter.name).wait(),
        cluster.replace(voter.name, new).wait(),
        harness.run("join", cluster.name, new.name, "--peer-url", new.peer_url, "--dry-run", "--json"),
    ):
        assert result.code == 5, result
        assert "3.5 or later is required" in result.stdout, result
    assert before == cluster.roles()
    assert cluster.changes() == []
    assert "3.5 or later is required" in " ".join(harness.run("status", cluster.name).stdout.split())
    doctor = harness.run("doctor", "--json")
    codes = [row["code"] for row in doctor.json["checks"] if row["check"] == f"cluster {cluster.name}"]
    assert doctor.code == 1, doctor
    assert codes == ["UnsupportedVersion"], doctor
    setup = harness.run(
        "setup", cluster.name, "--json", env={**harness.env, "MEMBERFLOW_CLUSTERS": str(harness.clusters_file)}
    )
    assert setup.code == 1, setup
    assert setup.json["reason_code"] == "UnsupportedVersion", setup
