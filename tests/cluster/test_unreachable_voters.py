"""A voter that only this worker cannot reach is not called down: a reachable URL in `endpoints` helps."""

from __future__ import annotations

import shutil
from dataclasses import replace

import pytest

from memberflow.local.processes import free_port
from support.harness.core import LOOSE, eventually, follower
from support.harness.member import Member


def voters(harness, cluster, silent):
    """The plan of another voter's removal, and its row about voters."""
    other = next(m for m in cluster.members if m not in (cluster.leader(), silent))
    plan = harness.run("remove", cluster.name, other.name, "--force", "--dry-run", "--json")
    return plan, next(check for check in plan.json["checks"] if check["name"] == "voters")


def test_a_voter_behind_another_address(harness):
    """Its advertised URL leads nowhere from here, as behind NAT, and the leader hears it: it lives in every plan."""
    cluster = harness.cluster()
    hidden = follower(cluster)
    cluster.hide(hidden)
    plan, row = voters(harness, cluster, hidden)
    assert "this worker cannot reach these voters, although the leader does: " + hidden.name in row["reason"], plan
    assert f"a client URL at which this worker reaches {hidden.name} into `endpoints`" in row["hint"], plan
    assert (plan.code, "are down" in plan.stdout) == (0, False), plan
    assert order_of(harness, cluster, hidden) == "add-first"
    cluster.extra_endpoints = [hidden.client_url]
    harness.write_clusters_file()
    _, row = eventually(lambda: seen(voters(harness, cluster, hidden)), "the worker to reach it at the configured URL")
    assert row["reason"] == "3 of 3 alive"


def order_of(harness, cluster, old):
    """The half of a replacement that would come first."""
    new = cluster.new_member()
    plan = harness.run("replace", cluster.name, old.name, new.name, "--peer-url", new.peer_url, "--dry-run", "--json")
    told = next(check["reason"] for check in plan.json["checks"] if check["name"] == "order")
    return told.split(":")[0]


def seen(found):
    """The same, if every voter is alive."""
    return found if found[1]["verdict"] == "ok" else None


@pytest.mark.parametrize("end", [Member.kill, Member.freeze])
def test_a_dead_voter_is_down(harness, end):
    """The leader does not hear it either. Of a frozen one raft's own state does not show it for some seconds."""
    cluster = harness.cluster()
    dead = follower(cluster)
    end(dead)
    cluster.hide(dead)
    plan, row = voters(harness, cluster, dead)
    assert f"these voters are down: {dead.name}" in row["reason"], plan
    assert plan.code == 5, plan
    assert order_of(harness, cluster, dead) == "remove-first"


def test_status_and_doctor_warn_of_endpoints(harness):
    """Before the day on which a new worker would not find the cluster: one of the endpoints is alive, two are not."""
    cluster = harness.cluster()
    cluster.policy = LOOSE
    cluster.endpoints_override = [cluster.leader().advertised, "http://127.0.0.1:1", "http://127.0.0.1:2"]
    cluster.cleanups.append(cluster.endpoints_override.clear)
    harness.write_clusters_file()
    told = f"only {cluster.endpoints_override[0]} leads to a voter that is alive"
    status = harness.run("status", cluster.name)
    doctor = harness.run("doctor")
    assert told in status.stdout, status
    assert told in doctor.stdout, doctor


def test_two_clusters_of_one_id(harness):
    """Somebody recovered one member's data with --force-new-cluster, and the other two members still run."""
    cluster = harness.cluster()
    cluster.single_use = True
    old = follower(cluster)
    other = next(m for m in cluster.members if m not in (cluster.leader(), old))
    old.kill()
    shutil.copytree(old.directory, old.directory.parent / "copy")
    flags = ("--force-new-cluster",)
    copy = replace(old, directory=old.directory.parent / "copy", peer_port=free_port(), flags=flags)
    copy.start()
    cluster.cleanups.append(copy.kill)
    copy.wait_until_serving()
    told = f"another cluster with the same ID has {old.name} ({cluster.id_of(old)})"
    status = harness.run("status", cluster.name)
    assert "3 voters" in status.stdout, status
    assert f"Member lists differ: {told}" in " ".join(status.stdout.split()), status
    assert "memberflow remove" not in status.stdout, status
    plan = harness.run("remove", cluster.name, other.name, "--force", "--dry-run", "--json")
    row = next(check for check in plan.json["checks"] if check["name"] == "member lists")
    assert (row["verdict"], told in row["reason"]) == ("wait", True), plan
