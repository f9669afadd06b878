"""Every way in which a change or an apply ends has the outcome and the exit code that `docs/reference.md` states."""

from __future__ import annotations

import shlex
from typing import get_args

import pytest

from memberflow.payloads.outcomes import OutcomeKind
from support.checks.json_fields import REFERENCE
from support.checks.outcome_contract import Contract, documented_exit_codes
from support.harness.core import eventually


def test_reference_lists_every_outcome():
    assert documented_exit_codes().keys() == {*get_args(OutcomeKind)}


def suggested_watch(outcome):
    """Return the arguments of the command at the end of the hint."""
    return tuple(shlex.split(outcome["hint"].split("`")[-2])[1:])


def start(cluster, member):
    member.start(cluster.harness.run("env", cluster.name, member.name, "--json").json)


@pytest.mark.parametrize("operation", ["join", "apply"])
def test_every_ending_follows_the_reference(harness, tmp_path, operation):
    """Each ending is read by the command itself, by `watch` and by `cancel`."""
    cluster = harness.cluster()
    expect = Contract(cluster).expect
    is_apply = operation == "apply"
    new, second, third = (cluster.new_member() for _ in range(3))

    def add(*members):
        """Return the command that adds the members, or for a join the last of them."""
        if not is_apply:
            return ("join", cluster.name, members[-1][0], "--peer-url", members[-1][1])
        (tmp_path / "members.txt").write_text("".join(f"{name} {url}\n" for name, url in members))
        return ("apply", cluster.name, "--from", str(tmp_path / "members.txt"), "--yes")

    def select(command, name):
        return (command, cluster.name, "--operation", "apply") if is_apply else (command, cluster.name, name)

    def until_added(name):
        return ("--member", name) if is_apply else ("--until", "added")

    # A refusal
    taken = cluster.members[0].name
    expect(add((taken, new.peer_url)), "refused", 5, "NameConflict")
    expect(select("watch", taken), "refused", 5, "NameConflict")
    expect(select("cancel", taken), "refused", 0, "NameConflict")
    assert harness.run(*select("cancel", taken)).stdout.startswith("Nothing to cancel: ")

    # --no-wait, and a rollback. An apply is never rolled back as a whole.
    add_new = add((new.name, new.peer_url))
    watch, cancel = select("watch", new.name), select("cancel", new.name)
    cluster.policy["start_timeout"] = "1s"
    harness.write_clusters_file()
    assert suggested_watch(expect((*add_new, "--no-wait"), "started", 0)) == watch
    rolled_back = "failed" if is_apply else "rolled-back"
    expect(watch, rolled_back, 1, "StartTimeout")
    expect(cancel, rolled_back, 1 if is_apply else 0, "StartTimeout")
    assert harness.run("watch", cluster.name).code == 0
    del cluster.policy["start_timeout"]
    harness.write_clusters_file()

    # --until added, a timeout, and a cancellation
    assert "start_deadline" in expect((*add_new, *until_added(new.name)), "added", 0)
    for command in (add_new, watch):
        running = expect((*command, "--timeout", "1s"), "started" if is_apply else "added", 4)
        assert "start_deadline" in running
        assert suggested_watch(running) == watch
    for command, code in ((cancel, 0), (cancel, 0), (watch, 1)):
        expect(command, "cancelled", code, "Cancelled")

    # A success, and a repetition
    expect((*add_new, *until_added(new.name)), "added", 0)
    start(cluster, new)
    succeeded = "applied" if is_apply else "promoted"
    expect(watch, succeeded, 0)
    expect(cancel, succeeded, 1)
    expect(add_new, "no-changes" if is_apply else "already-voter", 0)
    expect((*add_new, *until_added(new.name)), "already-voter", 0)

    # The cancellation of an apply that has completed a change
    add_more = add((second.name, second.peer_url), (third.name, third.peer_url))
    if is_apply:
        expect((*add_more, *until_added(second.name)), "added", 0)
        start(cluster, second)
        expect((*add_more, *until_added(third.name)), "added", 0)
        for command in (("cancel", cluster.name), cancel):
            assert expect(command, "cancelled", 1, "Cancelled")["changes"] == [f"Add {second.name}"]

    # A termination
    expect((*add_more, *until_added(third.name)), "added", 0)
    cluster.single_use = True
    harness.terminate(f"memberflow:{cluster.name}:apply" if is_apply else cluster.workflow_id(third))
    for command in ("watch", "cancel"):
        assert "cluster_id" in expect(select(command, third.name), "failed", 1, "Terminated")


def test_replacement_and_removal_follow_the_reference(harness):
    cluster = harness.cluster()
    contract = Contract(cluster)
    old, new = cluster.new_member(), cluster.new_member()
    join = cluster.join(old)
    join.start_member()
    assert join.wait().code == 0

    replace = ("replace", cluster.name, old.name, new.name, "--peer-url", new.peer_url)
    founder = cluster.members[0].name
    contract.expect(("remove", cluster.name, "nobody"), "refused", 5, "MemberNotFound")
    contract.expect(("cancel", cluster.name, "nobody"), "refused", 0, "MemberNotFound")
    contract.expect((*replace[:3], founder, *replace[4:]), "refused", 5, "NameConflict")
    contract.expect((*replace, "--until", "added"), "added", 0)
    contract.expect(("cancel", cluster.name, new.name), "cancelled", 0, "Cancelled")
    contract.expect((*replace, "--until", "added"), "added", 0)
    start(cluster, new)
    contract.expect(("watch", cluster.name, new.name), "replaced", 0)
    contract.expect(("remove", cluster.name, old.name, "--ignore-missing"), "already-removed", 0)
    started = contract.run("remove", cluster.name, new.name, "--no-wait").json
    assert started["old_member"] == new.name
    contract.expect(suggested_watch(started), "removed", 0)
    contract.expect(("watch", cluster.name, new.name, "--operation", "replace"), "failed", 1, "NoLongerVoter")


def test_apply_that_is_refused_before_its_confirmation_follows_the_reference(harness, tmp_path):
    cluster = harness.cluster()
    members = tmp_path / "members.txt"
    members.write_text("".join(f"{member.name} {member.peer_url}\n" for member in cluster.members[:2]))
    apply = ("apply", cluster.name, "--from", str(members), "--prune")
    assert Contract(cluster).expect(apply, "refused", 5, "TooFewVoters")["run_id"] == ""


def test_exit_codes_without_a_quorum_are_documented(harness):
    cluster = harness.cluster(stable=False)
    survivor, *others = cluster.members
    for member in others:
        member.kill()
    eventually(lambda: harness.run("status", cluster.name).code != 0, "the leader to step down")
    commands = {
        "status": harness.command("status", cluster.name),
        "status --check": harness.command("status", cluster.name, "--check"),
        "ok-to-stop": harness.command("ok-to-stop", cluster.name, survivor.name),
    }
    for name, command in commands.items():
        result = command.wait()
        assert f"\n| `{name}` | {result.code} | " in REFERENCE.read_text(), result
