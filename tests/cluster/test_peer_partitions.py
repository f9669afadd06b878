"""Members that don't reach each other: what it costs the cluster, and who is told."""

from __future__ import annotations

import re
from contextlib import nullcontext

import pytest

from memberflow.etcd.stubs import rpc_pb2
from support.harness.core import eventually, follower


def test_a_member_that_only_the_leader_reaches_gets_no_vote(harness):
    """It looks perfect, and with its vote the cluster would stop with its leader. The join names the ports to open."""
    cluster = harness.cluster(hosts=True)
    leader = cluster.leader()
    one, other = (m.name for m in cluster.members if m is not leader)
    new = cluster.new_member()
    cluster.hosts.cut_both_ways(new.name, one, other)
    join = cluster.join(new)
    join.start_member()
    new.wait_until_serving()
    told = [f"{name} and {new.name} don't reach each other" for name in (one, other)]
    eventually(lambda: all(each in join.command.stderr_so_far() for each in told), "the missing links")
    assert "learner" in cluster.roles().values()
    # With one link more, no death of a single voter can stop the cluster.
    cluster.hosts.reconnect(new.name, one)
    end = join.wait()
    assert (end.code, end.json["outcome"], end.json["verified"]) == (0, "promoted", True), end
    # One direction of the mended link is enough for the vote. The other may come a moment later, and is told then.
    late = (f"{new.name} can't reach {one} at", f"{one} can't reach {new.name} at")
    warnings = [warning for warning in end.json["warnings"] if not warning.startswith(late)]
    assert [told[1] in warning for warning in warnings] == [True], end
    status = harness.run("status", cluster.name)
    assert "4 voters" in status.stdout
    assert told[1] in re.sub(r"\s+", " ", status.stdout + status.stderr)


@pytest.mark.parametrize("silent", [False, True], ids=["refused", "swallowed"])
def test_a_member_that_no_voter_can_dial_gets_no_vote(harness, silent):
    """
    As after a typing mistake in its peer URL. It dials the voters itself, so it follows, and looks perfect.

    Where its packets are dropped, the voters call the link up for some two seconds.
    """
    cluster = harness.cluster(hosts=True)
    new = cluster.new_member()
    with cluster.hosts.blackholed(new.peer_port) if silent else nullcontext():
        cluster.hosts.cut(*((m.name, new.name) for m in cluster.members if m is not new))
        join = cluster.join(new)
        join.start_member()
        new.wait_until_serving()
        told = f"can't reach {new.name} at {new.peer_url}, where it is listed"
        eventually(lambda: told in join.command.stderr_so_far(), "the missing links")
        assert "learner" in cluster.roles().values()
    cluster.hosts.reconnect(new.name, cluster.leader().name)
    end = join.wait()
    assert (end.code, end.json["outcome"]) == (0, "promoted"), end


def test_a_voter_whose_address_has_changed(harness):
    """It follows and answers, and etcd refuses every add. The text has the command that cures it."""
    cluster = harness.cluster(hosts=True)
    moved = follower(cluster)
    cluster.hosts.cut(*((m.name, moved.name) for m in cluster.members if m is not moved))
    moved.kill()
    cluster.revive(moved)
    new = cluster.new_member()
    join = cluster.join(new)
    eventually(lambda: "--peer-urls=" in join.command.stderr_so_far(), "the cure")
    assert f"can't reach {moved.name} at {moved.peer_url}, where it is listed" in join.command.stderr_so_far()
    cure = re.search(r"`etcdctl member update (\w+) --peer-urls=(\S+)`", join.command.stderr_so_far())
    assert cure.groups() == (cluster.id_of(moved), "URL")
    client, url = cluster.client(cluster.leader()), cluster.hosts.url(f"{moved.name}.new", moved.peer_port)
    client.clusterstub.MemberUpdate(rpc_pb2.MemberUpdateRequest(ID=int(cure[1], 16), peerURLs=[url]), timeout=5)
    client.close()
    join.start_member()
    end = join.wait()
    assert (end.code, end.json["warnings"]) == (0, []), end


@pytest.mark.parametrize("cause", ["the disk is too small", "the peer port is closed"])
def test_a_snapshot_that_never_arrives(harness, cause):
    """The leader sends its whole database again and again. That is no progress, so the stall clock ends it."""
    cluster = harness.cluster(hosts=True, flags=("--snapshot-count=5", "--snapshot-catchup-entries=5"))
    cluster.fill(10)
    cluster.policy = {"stall_timeout": "10s"}
    new = cluster.new_member(small=cause == "the disk is too small")
    if cause == "the peer port is closed":
        cluster.hosts.cut(*((m.name, new.name) for m in cluster.members if m is not new))
    join = cluster.join(new)
    join.start_member()
    end = join.wait()
    assert (end.code, end.json["outcome"]) == (1, "rolled-back"), end
    told = rf"the leader failed to send the snapshot \d+ times: does .* Is there room on the disk of {new.name}"
    assert re.search(told, end.json["reason"]), end.json["reason"]
    assert len(cluster.member_list()) == 3
