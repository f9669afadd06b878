"""`memberflow retire` on real clusters. tests/deploy/test_autoscaling.py runs it in whole groups."""

from __future__ import annotations

import shutil
from contextlib import closing

from memberflow.local.processes import free_port
from memberflow.membership.reasons.failures import Failure
from support.checks.member_states import states
from support.faults.disks import held_syscalls, hung_disk
from support.harness.core import eventually, follower
from support.harness.exec import boot, logs, lose_disk, votes
from support.harness.relay import Fault, Relay


def retire(cluster, name, *options):
    """Return the exit code, and the reason code or the IDs of the members that were removed."""
    result = cluster.harness.run("retire", cluster.name, name, *options, "--json")
    assert result.json["retired"] == (result.code == 0), result
    assert "--force" not in result.stdout + result.stderr, result
    return result.code, result.json.get("reason_code", result.json["removed"])


def test_only_a_failed_voter_is_retired_below_min_voters_and_none_without_quorum(harness):
    cluster = harness.cluster(fresh=True)
    cluster.single_use = True
    leader, voter = cluster.leader(), follower(cluster)
    voter_id = cluster.id_of(voter)
    assert retire(cluster, voter.name, "--timeout", "0s", "--min-voters", "1") == (5, Failure.TOO_FEW_VOTERS)
    assert harness.run("watch", cluster.name, voter.name).code == 2  # there is no such change
    assert harness.run("retire", "no-such-cluster", voter.name).code == 2

    voter.kill()
    assert retire(cluster, voter_id) == (0, [voter_id])
    assert retire(cluster, voter.name) == (0, [])
    assert list(cluster.roles().values()) == ["voter"] * 2

    leader.kill()
    assert retire(cluster, voter.name, "--timeout", "0s") == (5, "ClusterUnreachable")


def test_a_leader_with_a_hung_disk_is_retired(harness):
    cluster = harness.cluster(fresh=True)
    cluster.single_use = True
    leader = cluster.leader()
    leader_id = cluster.id_of(leader)
    with hung_disk(leader):
        assert retire(cluster, leader.name, "--timeout", "50s") == (0, [leader_id])
    leader.kill()
    assert list(cluster.roles().values()) == ["voter"] * 2


def test_a_voter_with_a_hung_disk_is_retired_although_a_load_balancer_leads_to_it(harness):
    """Only the `/metrics` at its own URL shows that it is not being defragmented, and so will not recover."""
    cluster = harness.cluster(fresh=True)
    cluster.single_use = True
    leader, voter = cluster.leader(), follower(cluster)
    voter_id, balancer = cluster.id_of(voter), Relay(free_port(), voter.client_port)
    balancer.inject(Fault("GET /metrics", "refuse", times=None))
    balancer.start()
    cluster.cleanups.append(balancer.stop)
    cluster.endpoints_override = [f"http://127.0.0.1:{balancer.port}"]
    harness.write_clusters_file()
    assert states(harness, cluster)[voter.name] == "healthy"
    with held_syscalls(voter.process.pid, "fdatasync", f"-P{voter.directory / 'data/member/snap/db'}"):
        with closing(cluster.client(leader)) as client:
            client.put("key", "value")
        eventually(lambda: states(harness, cluster)[voter.name] != "healthy", "the commit to block the database")
        assert retire(cluster, voter.name, "--timeout", "40s") == (0, [voter_id])
    voter.kill()


def test_a_voter_whose_peer_port_is_blocked_is_retired(harness):
    """It still dials the others and votes, but etcd accepts no successor while the leader cannot dial it."""
    cluster = harness.cluster(hosts=True)
    voter = follower(cluster)
    voter_id = cluster.id_of(voter)
    cluster.hosts.cut(*((m.name, voter.name) for m in cluster.members if m is not voter))
    voter.kill()
    cluster.revive(voter)
    assert retire(cluster, voter.name, "--timeout", "30s") == (0, [voter_id])


def test_the_machines_join_is_cancelled_and_each_namesake_is_removed(harness):
    cluster = harness.cluster(fresh=True)
    member = cluster.new_member("retired")
    join = cluster.join(member)
    join.member_env()
    assert retire(cluster, member.name) == (0, [])
    assert join.wait().json["outcome"] == "cancelled"
    assert len(cluster.roles()) == 3

    # The machine joins again after each retirement, as one does that has lost its disk.
    for _ in range(2):
        shutil.rmtree(member.directory / "data", ignore_errors=True)
        boot(cluster, member)
        votes(cluster, member)
        member_id = cluster.id_of(member)
        assert retire(cluster, member.name) == (0, [member_id])
        member.kill()


def test_a_queued_retirement_names_the_join_to_cancel_and_leaves_no_successor_of_its_own(harness):
    """The machine has lost its disk, and its replacement of its own member is queued behind the same join."""
    cluster = harness.cluster(5, fresh=True)
    cluster.single_use = True
    blocker, member = cluster.new_member(), follower(cluster)
    cluster.join(blocker).member_env()
    assert retire(cluster, member.name, "--timeout", "0s", "--min-voters", "5") == (5, Failure.TOO_FEW_VOTERS)
    lose_disk(member)
    logs(boot(cluster, member), "(Queued)")
    retirement = harness.command("retire", cluster.name, member.name)
    eventually(lambda: "is still open" in retirement.stderr_so_far(), "the removal to be queued")
    assert f"`memberflow cancel {cluster.name} {blocker.name}`" in retirement.stderr_so_far()
    assert harness.run("cancel", cluster.name, blocker.name).code == 0
    result = retirement.wait()
    assert result.code == 0, result
    assert list(cluster.roles().values()) == ["voter"] * 4, result
