"""Replacements on real etcd: healthy, dead, leading and wiped members; failures between the halves."""

from __future__ import annotations

import shutil
from contextlib import closing, contextmanager

import pytest
from replacement_under_load import ReplacementUnderLoad

from memberflow.etcd.stubs import rpc_pb2
from support.checks.write_load import WriteLoad
from support.faults.crashes import restart_worker
from support.harness.core import Cluster, Harness, dead_follower, eventually, follower


def ordered(cluster: Cluster) -> list[str]:
    """The calls that took effect, in their order."""
    calls = [c for m in ("MemberAdd", "MemberPromote", "MemberRemove", "MoveLeader") for c in cluster.sent(m)]
    return [c.method for c in sorted(calls, key=lambda c: c.at) if c.code == "OK"]


ADD_FIRST = ["MemberAdd", "MemberPromote", "MemberRemove"]
REMOVE_FIRST = ["MemberRemove", "MemberAdd", "MemberPromote"]


@pytest.mark.parametrize(
    ("target", "calls"),
    [
        (follower, ADD_FIRST),
        (dead_follower, REMOVE_FIRST),
        (Cluster.leader, [*ADD_FIRST[:2], "MoveLeader", "MemberRemove"]),
    ],
    ids=["healthy", "dead", "leader"],
)
def test_a_member(harness, target, calls):
    """A healthy one goes last, so the spare never shrinks; a dead one first: etcd refuses an add while one is down."""
    cluster = harness.cluster(fresh=True)
    with ReplacementUnderLoad(cluster, target(cluster), cluster.new_member()) as run:
        pass
    run.check()
    assert ordered(cluster) == calls
    # Leadership went to a voter whose links are old enough: etcd took the removal at once.
    assert len(cluster.sent("MemberRemove")) == 1


@contextmanager
def waiting_add(harness: Harness, cluster: Cluster):
    """A replacement, its old member, and its workflow. A learner of another client takes the slot during the block."""
    with closing(cluster.client(cluster.leader())) as client:
        learner = rpc_pb2.MemberAddRequest(peerURLs=[cluster.new_member().peer_url], isLearner=True)
        theirs = client.clusterstub.MemberAdd(learner, timeout=5).member.ID
        old, new = follower(cluster), cluster.new_member()
        replacement, workflow_id = cluster.replace(old.name, new), cluster.workflow_id(new, "replace")
        eventually(lambda: "takes the learner slot" in harness.waiting_for(workflow_id), "the add to wait")
        yield replacement, old, workflow_id
        client.remove_member(theirs)


def test_a_member_that_dies_while_the_add_waits(harness):
    """It leaves first then. Otherwise the change would wait for the very member that it is to remove."""
    cluster = harness.cluster(fresh=True)
    with waiting_add(harness, cluster) as (replacement, old, _):
        old.kill()
        eventually(lambda: cluster.sent("MemberRemove"), "the old member to leave")
    replacement.start_member()
    end = replacement.wait()
    assert (end.code, end.json["outcome"], ordered(cluster)) == (0, "replaced", REMOVE_FIRST), end


def test_a_member_that_restarts_while_the_add_waits(harness):
    """It still goes last, so that the spare never shrinks."""
    cluster = harness.cluster(fresh=True)
    with waiting_add(harness, cluster) as (replacement, old, workflow_id):
        for _ in range(2):
            old.kill()
            eventually(lambda: "is down, so it leaves first" in harness.waiting_for(workflow_id), "a look without it")
            old.start()
            eventually(lambda: "takes the learner slot" in harness.waiting_for(workflow_id), "the add to wait again")
    replacement.start_member()
    end = replacement.wait()
    assert (end.code, end.json["outcome"], ordered(cluster)) == (0, "replaced", ADD_FIRST), end


def test_a_wiped_member(harness):
    """Same name and peer URL, empty disk: removed, then joined, by hex ID; the name alone is refused."""
    cluster = harness.cluster(fresh=True)
    old = dead_follower(cluster)
    shutil.rmtree(old.directory / "data")
    refused = cluster.replace(old.name, old).wait()
    assert refused.code == 2, refused
    assert "the old member's ID" in refused.stderr
    assert cluster.counts() == (0, 0, 0)
    with ReplacementUnderLoad(cluster, old, old, cluster.id_of(old)) as run:
        pass
    run.check()
    assert ordered(cluster) == REMOVE_FIRST


def killed_between(harness: Harness, workflow_id: str, stage: str) -> None:
    """The worker dies when the change has come to the first stage of its second half."""
    eventually(lambda: harness.stage(workflow_id) == stage, f"the stage {stage}", pause=0)
    restart_worker(harness)


def test_the_worker_killed_between_the_halves_of_a_dead_member_s(harness):
    """The old one is removed and the new one not started: the next worker goes on, and nothing is done twice."""
    cluster = harness.cluster(fresh=True)
    old, new = dead_follower(cluster), cluster.new_member()
    with ReplacementUnderLoad(cluster, old, new) as run:
        killed_between(harness, cluster.workflow_id(new, "replace"), "sync")
        assert [c.code for c in cluster.sent("MemberRemove")] == ["OK"]
        assert run.old_id not in cluster.roles()
        assert not cluster.sent("MemberPromote")
    run.check()
    assert cluster.counts() == (1, 1, 1)


def test_a_new_member_that_never_starts(harness):
    """The half that stands is named, our learner is taken back, and the same command goes on from there."""
    cluster = harness.cluster(fresh=True)
    cluster.policy = {"start_timeout": "3s"}
    old, new = dead_follower(cluster), cluster.new_member()
    left = {i: role for i, role in cluster.roles().items() if i != cluster.id_of(old)}
    with WriteLoad(cluster) as puts:
        replace = cluster.replace(old.name, new)
        replace.member_env()
        end = replace.wait()
        assert (end.code, end.json["outcome"]) == (1, "failed"), end
        assert "old removed, new not joined" in end.json["reason"]
        assert left == cluster.roles()
        replace.env_file.unlink()
        cluster.policy = {}
        again = cluster.replace(old.name, new)
        again.start_member()
        end = again.wait()
    assert (end.code, end.json["outcome"]) == (0, "replaced"), end
    assert cluster.roles() == left | {end.json["member_id"]: "voter"}
    assert cluster.counts() == (2, 1, 2)
    puts.check()


def test_a_cancel_for_a_mistyped_address(harness):
    """The dead member has left by then. The next step is the command that brings the new one at its right address."""
    cluster = harness.cluster(fresh=True)
    old, new = dead_follower(cluster), cluster.new_member()
    harness.write_clusters_file()
    mistyped = ("--peer-url", "http://127.0.0.1:9", "--until", "added")
    assert harness.run("replace", cluster.name, old.name, new.name, *mistyped).code == 0
    end = harness.run("cancel", cluster.name, new.name)
    assert (end.code, "old removed, new not joined" in end.stderr) == (1, True), end
    assert f"Next: `memberflow join {cluster.name} {new.name} --peer-url URL`" in end.stderr, end
    join = cluster.join(new)
    join.start_member()
    assert join.wait().json["outcome"] == "promoted"
    assert list(cluster.roles().values()) == ["voter"] * 3


def test_a_new_member_at_another_address(harness):
    """Its join is refused at once. In line behind the replacement, it would only make the name mean two changes."""
    cluster = harness.cluster()
    old, new, other = follower(cluster), cluster.new_member(), cluster.new_member()
    member = (new.name, "--peer-url", new.peer_url, "--until", "added")
    assert harness.run("replace", cluster.name, old.name, *member).code == 0
    end = harness.run("join", cluster.name, new.name, "--peer-url", other.peer_url)
    assert (end.code, f"{new.name} is being joined at this moment, at {new.peer_url}" in end.stderr) == (5, True), end
    watched = harness.run("watch", cluster.name, new.name, "--timeout", "1s", "--json")
    assert (watched.code, watched.json["outcome"]) == (4, "added"), watched


def test_a_new_member_that_asks_for_its_own_join(harness, tmp_path):
    """It gets the values of the replacement. Otherwise the join would wait for that one, and that one for its start."""
    cluster, file = harness.cluster(fresh=True), tmp_path / "join.env"
    old, new = follower(cluster), cluster.new_member()
    member = (new.name, "--peer-url", new.peer_url, "--until", "added")
    assert harness.run("replace", cluster.name, old.name, *member).code == 0
    joined = harness.run("join", cluster.name, *member, "--env-file", str(file))
    assert joined.code == 0, joined
    new.start(dict(line.split("=", 1) for line in file.read_text().splitlines()))
    assert harness.run("watch", cluster.name, new.name).code == 0
