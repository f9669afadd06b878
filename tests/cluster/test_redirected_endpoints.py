"""Responses from the wrong cluster are never trusted, and one cluster cannot be configured under two names."""

from __future__ import annotations

import pytest

from memberflow.etcd.client import EtcdClient
from memberflow.membership.etcd import ConnectionConfig
from support.checks.postconditions import Baseline
from support.faults.redirect import another_cluster, redirect_endpoints, reports_wrong_cluster, restore_endpoints
from support.harness.core import Cluster, Harness, Join, LocalMember, eventually, once
from support.harness.relay import Fault
from support.harness.running_apply import Apply


@pytest.fixture
def other(harness):
    """Yield the only member of an unrelated cluster."""
    with another_cluster(harness) as member:
        yield member


def start_join_and_redirect(harness: Harness, other: LocalMember) -> tuple[Cluster, Baseline, Join]:
    """Start a join, wait for its learner, and then point the cluster's endpoints at the other cluster."""
    cluster = harness.cluster()
    before = Baseline(cluster)
    join = cluster.join(cluster.new_member())
    join.member_env()
    redirect_endpoints(cluster, other)
    return cluster, before, join


def test_join_survives_redirect_during_sync(harness, other):
    """The join neither fails nor loses track of its learner, and continues once the endpoints are restored."""
    cluster, before, join = start_join_and_redirect(harness, other)
    workflow_id = cluster.workflow_id(join.new)
    eventually(lambda: reports_wrong_cluster(harness, workflow_id), "the join to report the wrong cluster")
    restore_endpoints(cluster)
    join.start_member()
    result = join.wait()
    assert result.code == 0, result
    assert result.json["outcome"] == "promoted", result
    assert cluster.counts() == (1, 1, 0)
    before.assert_joined(join.new)


def test_rollback_waits_until_endpoints_are_restored(harness, other):
    """The rollback does not conclude from the other cluster's member list that its learner is gone."""
    cluster, before, join = start_join_and_redirect(harness, other)
    workflow_id = cluster.workflow_id(join.new)
    harness.cancel(workflow_id)
    eventually(lambda: "rollback" in harness.stage(workflow_id), "the rollback")
    eventually(lambda: reports_wrong_cluster(harness, workflow_id), "the rollback to report the wrong cluster")
    assert join.command.is_running()
    restore_endpoints(cluster)
    result = join.wait()
    assert result.code == 1, result
    assert result.json["outcome"] == "cancelled", result
    assert cluster.counts() == (1, 0, 1)
    before.assert_unchanged()


def test_lost_promote_response_is_reconciled_after_redirect(harness, other):
    """The cancelled join does not conclude that its member is gone. It was promoted, so the cancel came too late."""
    cluster = harness.cluster()
    before = Baseline(cluster)
    new = cluster.new_member()
    workflow_id = cluster.workflow_id(new)

    def redirect_and_cancel() -> None:
        redirect_endpoints(cluster, other)
        harness.cancel(workflow_id)

    cluster.inject(Fault("MemberPromote", "lose", on_response=once(redirect_and_cancel)))
    join = cluster.join(new)
    join.start_member()
    eventually(lambda: cluster.sent("MemberPromote"), "the MemberPromote request", 60)
    eventually(lambda: reports_wrong_cluster(harness, workflow_id), "the join to report the wrong cluster", 60)
    assert join.command.is_running()
    restore_endpoints(cluster)
    result = join.wait()
    assert result.code == 0, result
    assert result.json["outcome"] == "promoted", result
    assert cluster.counts() == (1, 1, 0)
    before.assert_joined(new)


def test_running_apply_stays_with_its_cluster(harness, other, tmp_path):
    """Its second join starts after the endpoints have been edited, when a new command is refused."""
    cluster = harness.cluster(1, fresh=True)
    cluster.single_use = True
    first, second = cluster.new_member(), cluster.new_member()
    apply = Apply(cluster, tmp_path, [first, second])
    eventually(apply.path(first).exists, "the first member env")
    cluster.endpoints_override = [other.client_url]
    harness.write_clusters_file()
    apply.start_members()
    result = apply.command.wait()
    assert result.code == 0, result
    assert list(cluster.roles().values()) == ["voter"] * 3
    assert "WrongCluster" in harness.run("ok-to-stop", cluster.name, first.name, "--json").stdout


def test_changed_cluster_id_is_refused_until_configured(harness, other):
    """--dry-run refuses a different cluster and `doctor` shows its ID. Setting `cluster_id` accepts it."""
    cluster = harness.cluster()
    existing = cluster.members[0]
    no_op = harness.run("join", cluster.name, existing.name, "--peer-url", existing.peer_url, "--json")
    assert no_op.json["outcome"] == "already-voter", no_op
    redirect_endpoints(cluster, other)

    def refused_plan():
        plan = harness.run("join", cluster.name, "new", "--peer-url", "http://127.0.0.1:1", "--dry-run", "--json")
        return plan if "WrongCluster" in plan.stdout else None

    plan = eventually(refused_plan, "the plan to report the wrong cluster")
    assert plan.code == 5, plan
    other_cluster_id = cluster_id_of(other)
    assert f'cluster_id = "{other_cluster_id}"' in harness.run("doctor").stdout
    cluster.access["cluster_id"] = other_cluster_id
    harness.write_clusters_file()
    eventually(lambda: refused_plan() is None, "the worker to accept the configured cluster ID")
    del cluster.access["cluster_id"]
    restore_endpoints(cluster)


def test_second_name_for_same_cluster_is_refused(harness):
    """Two names would mean two cluster locks. If their endpoints do not overlap, the cluster ID reveals the alias."""
    cluster = harness.cluster()
    voter, new = cluster.members[0], cluster.new_member()
    existing = harness.run("join", cluster.name, voter.name, "--peer-url", voter.peer_url, "--json")
    assert existing.json["outcome"] == "already-voter", existing
    harness.more_tables = f'[clusters.alias]\nendpoints = ["{voter.client_url}"]\n'
    harness.write_clusters_file()
    try:
        result = harness.run("join", "alias", new.name, "--peer-url", new.peer_url, "--json")
    finally:
        harness.more_tables = ""
        harness.write_clusters_file()
    assert result.code == 2, result
    assert result.json["outcome"] == "refused", result
    assert cluster.changes() == [], result
    assert f"clusters {cluster.name} and alias have the same cluster ID" in result.json["reason"], result


def cluster_id_of(member):
    """Return the ID of a member's cluster, in hex."""
    client = EtcdClient(ConnectionConfig((member.client_url,)))
    return client.check_status().cluster_id
