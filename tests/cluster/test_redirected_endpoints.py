"""A name that leads to another real cluster for a while is never evidence, and two names lead to no cluster."""

from __future__ import annotations

import pytest

from memberflow.etcd.client import EtcdClient
from memberflow.membership.etcd import ConnectionConfig
from support.checks.postconditions import Baseline
from support.faults.redirect import another_cluster, redirect_endpoints, reports_wrong_cluster, restore_endpoints
from support.harness.core import Cluster, Harness, Join, LocalMember, eventually, once
from support.harness.relay import Fault


@pytest.fixture
def other(harness):
    """The only member of another cluster."""
    with another_cluster(harness) as member:
        yield member


def joins_and_is_led_away(harness: Harness, other: LocalMember) -> tuple[Cluster, Baseline, Join]:
    """A join with a learner, whose cluster's name then leads to the other cluster."""
    cluster = harness.cluster()
    before = Baseline(cluster)
    join = cluster.join(cluster.new_member())
    join.member_env()
    redirect_endpoints(cluster, other)
    return cluster, before, join


def test_in_sync(harness, other):
    """The join neither fails nor forgets its learner, and goes on when the name leads back."""
    cluster, before, join = joins_and_is_led_away(harness, other)
    workflow_id = cluster.workflow_id(join.new)
    eventually(lambda: reports_wrong_cluster(harness, workflow_id), "the join to see the other cluster")
    restore_endpoints(cluster)
    join.start_member()
    end = join.wait()
    assert (end.code, end.json["outcome"]) == (0, "promoted"), end
    assert cluster.counts() == (1, 1, 0)
    before.assert_joined(join.new)


def test_in_a_rollback(harness, other):
    """Cancelled there, the join does not say that its learner is gone. It removes it when the name leads back."""
    cluster, before, join = joins_and_is_led_away(harness, other)
    workflow_id = cluster.workflow_id(join.new)
    harness.cancel(workflow_id)
    eventually(lambda: "rollback" in harness.stage(workflow_id), "the rollback")
    eventually(lambda: reports_wrong_cluster(harness, workflow_id), "the rollback to see the other cluster")
    assert join.command.is_running()
    restore_endpoints(cluster)
    end = join.wait()
    assert (end.code, end.json["outcome"]) == (1, "cancelled"), end
    assert cluster.counts() == (1, 0, 1)
    before.assert_unchanged()


def test_as_the_answer_of_a_promote_is_lost(harness, other):
    """Cancelled there, the join does not take its voter for gone: it was promoted, and the cancel came too late."""
    cluster = harness.cluster()
    before = Baseline(cluster)
    new = cluster.new_member()
    workflow_id = cluster.workflow_id(new)

    def lead_away_and_cancel() -> None:
        redirect_endpoints(cluster, other)
        harness.cancel(workflow_id)

    cluster.inject(Fault("MemberPromote", "lose", on_response=once(lead_away_and_cancel)))
    join = cluster.join(new)
    join.start_member()
    eventually(lambda: cluster.sent("MemberPromote"), "the promote", 60)
    eventually(lambda: reports_wrong_cluster(harness, workflow_id), "the join to see the other cluster", 60)
    assert join.command.is_running()
    restore_endpoints(cluster)
    end = join.wait()
    assert (end.code, end.json["outcome"]) == (0, "promoted"), end
    assert cluster.counts() == (1, 1, 0)
    before.assert_joined(new)


def test_between_two_changes(harness, other):
    """Another cluster under the name is refused by `plan` and shown by `doctor`, and taken by an explicit word."""
    cluster = harness.cluster()
    known = cluster.members[0]
    done = harness.run("join", cluster.name, known.name, "--peer-url", known.peer_url, "--json")
    assert done.json["outcome"] == "already-voter", done
    redirect_endpoints(cluster, other)

    def refused():
        plan = harness.run("join", cluster.name, "new", "--peer-url", "http://127.0.0.1:1", "--dry-run", "--json")
        return plan if "WrongCluster" in plan.stdout else None

    plan = eventually(refused, "the plan to see the other cluster")
    assert plan.code == 5, plan
    theirs = id_of(other)
    assert f"cluster ID {theirs}" in harness.run("doctor", "--verbose").stdout
    cluster.access["cluster_id"] = theirs
    harness.write_clusters_file()
    eventually(lambda: refused() is None, "the worker to take the cluster that the file names")
    del cluster.access["cluster_id"]
    restore_endpoints(cluster)


def test_two_names_of_one_cluster(harness):
    """They would have two lines of turns. Where their endpoints do not meet, the cluster's ID shows it."""
    cluster = harness.cluster()
    voter, new = cluster.members[0], cluster.new_member()
    known = harness.run("join", cluster.name, voter.name, "--peer-url", voter.peer_url, "--json")
    assert known.json["outcome"] == "already-voter", known
    harness.more_tables = f'[clusters.alias]\nendpoints = ["{voter.client_url}"]\n'
    harness.write_clusters_file()
    try:
        end = harness.run("join", "alias", new.name, "--peer-url", new.peer_url, "--json")
    finally:
        harness.more_tables = ""
        harness.write_clusters_file()
    assert (end.code, end.json["outcome"], cluster.changes()) == (2, "refused", []), end
    assert f"clusters {cluster.name} and alias are one etcd cluster" in end.json["reason"], end


def id_of(member):
    """The ID of a member's cluster, as etcd prints it."""
    client = EtcdClient(ConnectionConfig((member.client_url,)))
    return client.check_status().cluster_id
