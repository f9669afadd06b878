"""Network partitions between peers: their effect on a join, and how they are reported."""

from __future__ import annotations

import re
from contextlib import nullcontext

import pytest

from memberflow.etcd.stubs import rpc_pb2
from support.harness.core import eventually, follower


def test_learner_connected_only_to_leader_is_not_promoted(harness):
    """The learner seems healthy, but as a voter it would make quorum depend on the leader. The join names the peers."""
    cluster = harness.cluster(hosts=True)
    leader = cluster.leader()
    first, second = (m.name for m in cluster.members if m is not leader)
    new = cluster.new_member()
    cluster.hosts.cut_both_ways(new.name, first, second)
    join = cluster.join(new)
    join.start_member()
    new.wait_until_serving()
    expected = [f"{name} and {new.name} cannot reach each other" for name in (first, second)]
    eventually(
        lambda: all(message in join.command.stderr_so_far() for message in expected),
        "the join to report the disconnected peers",
    )
    assert "learner" in cluster.roles().values()
    # Among four voters, even one missing link would leave no group that can elect a leader once this one fails.
    cluster.hosts.reconnect(new.name, first, second)
    result = join.wait()
    assert result.code == 0, result
    assert result.json["outcome"] == "promoted", result
    assert result.json["verified"] is True, result
    assert result.json["failure_tolerance"] == 1, result


@pytest.mark.parametrize("blackholed", [False, True], ids=["refused", "blackholed"])
def test_learner_that_voters_cannot_dial_is_not_promoted(harness, blackholed):
    """
    A learner with a mistyped peer URL dials the voters itself, so it replicates and seems healthy.

    If packets to it are dropped, the voters report the connection as active for about two seconds.
    """
    cluster = harness.cluster(hosts=True)
    new = cluster.new_member()
    with cluster.hosts.blackholed(new.peer_port) if blackholed else nullcontext():
        cluster.hosts.cut(*((m.name, new.name) for m in cluster.members if m is not new))
        join = cluster.join(new)
        join.start_member()
        new.wait_until_serving()
        expected = f"cannot reach {new.name} at its peer URL {new.peer_url}"
        eventually(lambda: expected in join.command.stderr_so_far(), "the join to report the disconnected peers")
        assert "learner" in cluster.roles().values()
    cluster.hosts.reconnect(new.name, follower(cluster).name)
    result = join.wait()
    assert result.code == 0, result
    assert result.json["outcome"] == "promoted", result


def test_join_suggests_member_update_for_voter_with_new_address(harness):
    """The voter replicates and responds, but etcd rejects every add. The suggested command fixes that."""
    cluster = harness.cluster(hosts=True)
    moved = follower(cluster)
    cluster.hosts.cut(*((m.name, moved.name) for m in cluster.members if m is not moved))
    moved.kill()
    cluster.revive(moved)
    new = cluster.new_member()
    join = cluster.join(new)
    eventually(lambda: "--peer-urls=" in join.command.stderr_so_far(), "the hint")
    assert f"cannot reach {moved.name} at its peer URL {moved.peer_url}" in join.command.stderr_so_far()
    command = re.search(r"`etcdctl member update (\w+) --peer-urls=(\S+)`", join.command.stderr_so_far())
    assert command.groups() == (cluster.id_of(moved), "URL")
    client, url = cluster.client(cluster.leader()), cluster.hosts.url(f"{moved.name}.new", moved.peer_port)
    client.clusterstub.MemberUpdate(rpc_pb2.MemberUpdateRequest(ID=int(command[1], 16), peerURLs=[url]), timeout=5)
    client.close()
    join.start_member()
    result = join.wait()
    assert result.code == 0, result
    assert result.json["warnings"] == [], result


@pytest.mark.parametrize("cause", ["disk too small", "peer port closed"])
def test_repeatedly_failing_snapshot_hits_stall_timeout(harness, cause):
    """Resending the whole database does not count as progress, so the join is rolled back."""
    cluster = harness.cluster(hosts=True, flags=("--snapshot-count=5", "--snapshot-catchup-entries=5"))
    cluster.fill(10)
    cluster.policy = {"stall_timeout": "10s"}
    new = cluster.new_member(small=cause == "disk too small")
    if cause == "peer port closed":
        cluster.hosts.cut(*((m.name, new.name) for m in cluster.members if m is not new))
    join = cluster.join(new)
    join.start_member()
    result = join.wait()
    assert result.code == 1, result
    assert result.json["outcome"] == "rolled-back", result
    expected = rf"the leader failed to send the snapshot \d+ times; check that .* {new.name} has free disk space"
    assert re.search(expected, result.json["reason"]), result.json["reason"]
    assert len(cluster.member_list()) == 3
