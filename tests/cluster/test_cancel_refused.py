"""A cancel that is refused: too late, ended, unknown, or of several changes of one name."""

from __future__ import annotations

from blocked_joins import added, before_promote, cancel_on_request, is_cancel_requested

from memberflow.messages.ids import change_id
from support.harness.core import LOOSE, eventually, follower
from support.harness.relay import Fault


def test_too_late_after_the_promote(harness):
    """The member is a voter, only its own word is missing: it stays one, and the answer says so."""
    cluster = harness.cluster()
    new = cluster.new_member()
    cluster.inject(Fault("MemberPromote", "pass", on_response=new.freeze))
    join = cluster.join(new)
    join.start_member()
    workflow_id = cluster.workflow_id(new)
    eventually(lambda: harness.view(workflow_id)["stage"] == "verify-promotion", "the promote")
    asked = harness.command("cancel", cluster.name, new.name)
    eventually(lambda: is_cancel_requested(harness, workflow_id), "the cancel")
    new.thaw()
    late = asked.wait()
    assert (late.code, f"Too late: {new.name} votes in {cluster.name}" in late.stderr) == (1, True), late
    end = join.wait()
    assert (end.code, end.json["outcome"], end.json.get("verified")) == (0, "promoted", True), end
    assert cluster.counts() == (1, 1, 0)


def test_too_late_while_the_promote_is_under_way(harness):
    """Asked for in time, but the promote takes effect first: exit 1, and what became of it."""
    cluster = harness.cluster()
    new = cluster.new_member()
    asked = cancel_on_request(harness, cluster, "MemberPromote", cluster.workflow_id(new))
    join = cluster.join(new)
    join.start_member()
    end = join.wait(40)
    assert (end.code, end.json["outcome"]) == (0, "promoted"), end
    late = asked[0].wait()
    assert late.code == 1, late
    assert late.json["outcome"] == "promoted", late
    assert cluster.counts() == (1, 1, 0)


def test_steering_what_is_not_running(harness):
    """Exit 1 for a change that has ended; 2 for one that never was."""
    cluster = harness.cluster()
    stage = added(harness, cluster)
    name = stage.join.new.name
    stage.release()
    assert stage.join.wait().code == 0
    ended = harness.run("cancel", cluster.name, name)
    assert ended.code == 1, ended
    assert "has ended" in ended.stderr
    unknown = harness.run("cancel", cluster.name, "never-a-member")
    assert unknown.code == 2, unknown
    assert "no change of never-a-member" in unknown.stderr


def test_several_changes_of_one_name(harness):
    """Exit 2 with a list; --operation decides."""
    cluster = harness.cluster()
    cluster.policy = LOOSE
    stage, member = before_promote(harness, cluster), follower(cluster)
    name = member.name
    replace = cluster.replace(cluster.id_of(member), member)
    removal = cluster.remove(name)
    removal_id = change_id(cluster.name, "remove", name)
    eventually(lambda: "its turn behind" in harness.waiting_for(removal_id), "the removal to wait in line")
    end = harness.run("cancel", cluster.name, name)
    assert end.code == 2, end
    assert f"several changes of {name}: remove, replace" in end.stderr
    assert "--operation" in end.stderr
    assert harness.run("cancel", cluster.name, name, "--operation", "leave").code == 2
    assert harness.run("cancel", cluster.name, "etcd-unknown", "--operation", "join").code == 2
    assert harness.run("cancel", cluster.name, name, "--operation", "remove").code == 0
    assert removal.wait().code == 1
    assert harness.run("cancel", cluster.name, name).code == 0
    assert replace.wait().code == 1
    assert harness.run("cancel", cluster.name, stage.join.new.name).code == 0
    # The last that ended.
    assert '"cancelled"' in harness.run("watch", cluster.name, name, "--json").stdout
