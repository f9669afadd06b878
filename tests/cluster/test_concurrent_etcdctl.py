"""Others' hands: somebody else's learner in the slot, and a real etcdctl that acts at the same time."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable
from functools import partial

import pytest

from memberflow.local.etcd_cluster import LocalMember
from memberflow.messages.ids import change_id
from support.harness.core import (
    LOOSE,
    Cluster,
    CommandResult,
    Harness,
    Join,
    assert_exits_cleanly,
    eventually,
    follower,
)
from support.harness.etcd_tools import GO_MODULES, pinned_version, tool
from support.harness.relay import Fault


class Etcdctl:
    """etcd's own client, as an operator uses it; it speaks to the members and not to their relays."""

    def __init__(self, binary: str) -> None:
        self._binary = binary

    def run(self, cluster: Cluster, *args: str) -> str:
        """Through the leader: a member that is being removed may not answer any more, and only it moves its lead."""
        command = [self._binary, f"--endpoints={cluster.leader().client_url}", *args]
        ran = subprocess.run(command, capture_output=True, text=True, timeout=20, check=False)
        assert ran.returncode == 0, ran.stderr
        return ran.stdout

    def add_learner(self, cluster: Cluster, name: str, peer_url: str) -> str:
        """The learner's ID."""
        added = json.loads(
            self.run(cluster, "--write-out=json", "member", "add", name, "--learner", f"--peer-urls={peer_url}")
        )
        return f"{added['member']['ID']:x}"

    def remove(self, cluster: Cluster, member_id: str) -> None:
        self.run(cluster, "member", "remove", member_id)

    def promote(self, cluster: Cluster, member_id: str) -> None:
        self.run(cluster, "member", "promote", member_id)

    def move_leader(self, cluster: Cluster, to: LocalMember) -> None:
        self.run(cluster, "move-leader", cluster.id_of(to))
        eventually(lambda: cluster.leader() is to, "the member to lead")


@pytest.fixture(scope="session")
def etcdctl():
    """The etcdctl of the version that the tests run."""
    return Etcdctl(str(tool("etcdctl")))


def test_the_tool_is_of_the_server_s_version():
    """One place pins it: memberflow/local/etcd/version.json."""
    assert f"require go.etcd.io/etcd/etcdctl/v3 v{pinned_version()}" in (GO_MODULES / "etcdctl" / "go.mod").read_text()


def not_by_us(end: CommandResult) -> bool:
    return "not by this change" in " ".join(end.json["warnings"])


def just_before(harness: Harness, cluster: Cluster, activity: str, workflow_id: str, act: Callable[[], object]) -> None:
    """Has `act` done once, after the activity's own last look has been answered and before it sends its call."""
    done: list[object] = []

    def look_answered() -> None:
        if not done and activity in harness.pending(workflow_id):
            done.append(act)
            act()

    leader = cluster.relays[cluster.leader().name]
    leader.inject(Fault("MemberList", "pass", times=None, on_response=look_answered))


# ---- somebody else's learner takes the slot ----


def waits_for_slot(harness: Harness, cluster: Cluster, etcdctl: Etcdctl) -> tuple[Join, str]:
    """A join that waits for somebody else's learner, and that learner's ID."""
    foreign = etcdctl.add_learner(cluster, "stranger", cluster.new_member("stranger").peer_url)
    join = cluster.join(cluster.new_member())
    reason = f"learner {foreign} (not started)"
    eventually(lambda: reason in join.command.stderr_so_far(), "the join to say what it waits for")
    workflow_id = cluster.workflow_id(join.new)
    eventually(lambda: "takes the learner slot" in harness.heartbeat(workflow_id), "the wait to tell it too")
    return join, foreign


def test_it_is_waited_for(harness, etcdctl):
    """With the reason shown and without the turn; once it is gone the join goes on."""
    cluster = harness.cluster()
    cluster.policy = LOOSE
    join, foreign = waits_for_slot(harness, cluster, etcdctl)
    seen = harness.run("status", cluster.name, "--json").json
    assert seen["lock"]["holder"] == ""
    etcdctl.remove(cluster, foreign)
    join.start_member()
    end = join.wait()
    assert (end.code, end.json["outcome"]) == (0, "promoted"), end
    assert cluster.counts() == (1, 1, 0)


def test_its_name_makes_it_a_voter(harness, etcdctl):
    """The join that waits names the command, and so does `status`. A join that runs is known by its name, too."""
    cluster = harness.cluster()
    stuck = cluster.new_member("stuck")
    etcdctl.add_learner(cluster, stuck.name, stuck.peer_url)
    members = ",".join(f"{member.name}={member.peer_url}" for member in cluster.members)
    stuck.start({"ETCD_INITIAL_CLUSTER": members, "ETCD_INITIAL_CLUSTER_STATE": "existing"})
    stuck.wait_until_serving()
    join = cluster.join(cluster.new_member())
    command = f"join {cluster.name} {stuck.name}"
    eventually(lambda: f"`memberflow {command}` makes it a voter" in join.command.stderr_so_far(), "the way out")
    assert f"`memberflow {command}`" in harness.run("status", cluster.name).stdout
    assert harness.run("join", cluster.name, join.new.name, "--timeout", "1s").code == 4
    unknown = harness.run("join", cluster.name, "nobody")
    assert (unknown.code, "a new member needs --peer-url" in unknown.stderr) == (2, True), unknown
    end = harness.run(*command.split(), "--json")
    assert (end.code, end.json["outcome"]) == (0, "promoted"), end
    join.start_member()
    assert join.wait().code == 0


def test_it_does_not_block_the_removal_of_a_dead_voter(harness, etcdctl):
    """The removal warns of it and leaves it alone."""
    cluster = harness.cluster(fresh=True)
    cluster.policy = LOOSE
    foreign = etcdctl.add_learner(cluster, "stranger", cluster.new_member("stranger").peer_url)
    dead = follower(cluster)
    dead.kill()
    end = cluster.remove(dead.name).wait()
    assert (end.code, end.json["outcome"]) == (0, "removed"), end
    assert foreign in " ".join(end.json["warnings"])
    assert cluster.roles()[foreign] == "learner"


# ---- the same member, at the same time: a join ----


@pytest.mark.parametrize("starts", [True, False])
def test_it_adds_the_member_first(harness, etcdctl, starts):
    """
    Our add comes second, if at all. The join goes on with that learner, and never removes it.

    The learner is in the list before the answer to ours, which etcd refuses.
    """
    cluster = harness.cluster()
    cluster.policy = {} if starts else {"start_timeout": "2s"}
    new = cluster.new_member()

    def add() -> None:
        etcdctl.add_learner(cluster, new.name, new.peer_url)
        cluster.inject(Fault("MemberAdd", "delay", seconds=0.5))

    just_before(harness, cluster, "add_learner", cluster.workflow_id(new), add)
    join = cluster.join(new)
    join.member_env()
    if starts:
        join.start_member()
    end = join.wait()
    assert any("was not added by this change" in warning for warning in end.json["warnings"]), end
    if starts:
        assert (end.code, end.json["outcome"]) == (0, "promoted"), end
    else:
        assert (end.code, end.json["outcome"]) == (1, "failed"), end
        assert cluster.roles()[cluster.id_of(new)] == "learner"
    assert not cluster.sent("MemberRemove")


@pytest.mark.parametrize("moment", ["while it is held", "just before ours"])
def test_it_promotes_the_member_first(harness, etcdctl, moment):
    """That is success, and said to be another's; nothing is attempted again."""
    cluster = harness.cluster()
    new = cluster.new_member()
    join = cluster.join(new, "--hold-before", "promote")
    join.start_member()
    workflow_id = cluster.workflow_id(new)
    eventually(lambda: harness.held(workflow_id), "the join to be held")
    if moment == "while it is held":
        etcdctl.promote(cluster, cluster.id_of(new))
    else:
        promote = partial(etcdctl.promote, cluster, cluster.id_of(new))
        just_before(harness, cluster, "promote_learner", workflow_id, promote)
    harness.resume(workflow_id)
    end = join.wait()
    assert (end.code, end.json["outcome"], end.json.get("verified")) == (0, "promoted", True), end
    assert "OK" not in [c.code for c in cluster.sent("MemberPromote")]
    assert not_by_us(end), end


def test_it_changes_the_members_before_the_first_start(harness, etcdctl):
    """The handover is renewed: with the old list, etcd would refuse to start."""
    cluster = harness.cluster(fresh=True)
    cluster.policy = LOOSE
    join = cluster.join(cluster.new_member())
    gone = follower(cluster)
    assert gone.name in join.member_env()["ETCD_INITIAL_CLUSTER"]
    etcdctl.remove(cluster, cluster.id_of(gone))

    def renewed() -> str:
        text = harness.run("env", cluster.name, join.new.name).stdout
        return "" if gone.name in text else text

    text = eventually(renewed, "the handover without the removed member")
    join.new.start(dict(line.split("=", 1) for line in text.splitlines()))
    end = join.wait()
    assert (end.code, end.json["outcome"]) == (0, "promoted"), end


def test_it_removes_the_learner(harness, etcdctl):
    """The join is over: it says who did not do that, adds nothing again, and can be run again."""
    cluster = harness.cluster()
    before = cluster.roles()
    join = cluster.join(cluster.new_member())
    join.member_env()
    etcdctl.remove(cluster, cluster.id_of(join.new))
    end = join.wait()
    assert (end.code, end.json["outcome"]) == (1, "failed"), end
    assert "not by this change" in end.json["reason"]
    assert before == cluster.roles()
    assert cluster.counts() == (1, 0, 0)


# ---- a removal ----


def test_it_removes_the_member_while_the_removal_is_in_line(harness, etcdctl):
    """Already removed, but not by this change."""
    cluster = harness.cluster(fresh=True)
    cluster.policy = LOOSE
    holder = cluster.join(cluster.new_member())
    holder.member_env()
    target = follower(cluster)
    target_id = cluster.id_of(target)
    removal = cluster.remove(target.name)
    workflow_id = change_id(cluster.name, "remove", target.name)
    eventually(lambda: "its turn behind" in harness.waiting_for(workflow_id), "the removal to wait in line")
    etcdctl.remove(cluster, target_id)
    assert harness.run("cancel", cluster.name, holder.new.name).code == 0
    end = removal.wait()
    assert (end.code, end.json["outcome"], end.json["member_id"]) == (0, "already-removed", target_id), end
    assert not_by_us(end), end
    assert len(cluster.sent("MemberRemove")) == 1  # the cancelled join's own learner
    assert len(cluster.member_list()) == 2


def test_it_removes_the_member_just_before_ours(harness, etcdctl):
    """The next look shows the effect, and it is said whose it was not."""
    cluster = harness.cluster(fresh=True)
    cluster.policy = LOOSE
    target = follower(cluster)
    target_id = cluster.id_of(target)
    workflow_id = change_id(cluster.name, "remove", target.name)
    just_before(harness, cluster, "remove_member", workflow_id, partial(etcdctl.remove, cluster, target_id))
    end = cluster.remove(target.name).wait()
    assert (end.code, end.json["member_id"]) == (0, target_id), end
    assert "OK" not in [c.code for c in cluster.sent("MemberRemove")]
    assert len(cluster.member_list()) == 2
    assert not_by_us(end), end


def test_it_moves_the_leadership_to_the_member_that_goes(harness, etcdctl):
    """While the first removal is refused on the way: leadership is moved away again before the next."""
    cluster = harness.cluster(fresh=True)
    cluster.policy = LOOSE
    target = follower(cluster)
    target_id = cluster.id_of(target)
    leader = cluster.relays[cluster.leader().name]
    leader.inject(Fault("MemberRemove", "refuse", on_request=lambda: etcdctl.move_leader(cluster, target)))
    end = cluster.remove(target.name).wait(60)
    assert (end.code, end.json["outcome"]) == (0, "removed"), end
    assert target_id not in cluster.roles()
    assert len(cluster.sent("MoveLeader")) == 1
    assert len(cluster.sent("MemberRemove")) == 1
    assert_exits_cleanly(target)
