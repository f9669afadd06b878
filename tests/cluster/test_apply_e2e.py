"""`memberflow apply` and the audit trail of `memberflow changes`, on real clusters."""

from __future__ import annotations

import json
from typing import Any

import pytest
from temporalio.service import RPCError

from memberflow.etcd.stubs import rpc_pb2
from memberflow.payloads.ids import apply_id, change_id
from memberflow.payloads.queues import TASK_QUEUE
from support.checks.write_load import WriteLoad
from support.harness.command import run_in_shell
from support.harness.core import Cluster, Harness, dead_follower, eventually
from support.harness.running_apply import Apply
from support.policies import LOOSE


def added_names(outcome: dict[str, Any]) -> list[str]:
    """Return the names of the members that an apply added, in order."""
    return [change.removeprefix("Add ") for change in outcome["changes"]]


def all_client_ports(cluster: Cluster) -> list[int]:
    """Return the client ports of all current and future members, as a client with a complete endpoint list would."""
    return [member.client_port for member in cluster.members]


def test_apply_grows_cluster_from_one_to_three_to_five(harness, tmp_path):
    """Members join one at a time in file order, writes continue, and existing members are left alone."""
    cluster = harness.cluster(1, fresh=True)
    members = [cluster.new_member() for _ in range(4)]
    with WriteLoad(cluster) as writes:
        to_three = Apply(cluster, tmp_path, members[:2])
        to_three.start_members()
        result = to_three.command.wait()
        assert result.code == 0, result
        assert added_names(result.json) == [m.name for m in members[:2]], result
        to_five = Apply(cluster, tmp_path, members)
        to_five.start_members()
        result = to_five.command.wait()
    assert result.code == 0, result
    assert added_names(result.json) == [m.name for m in members[2:]], result
    assert list(cluster.roles().values()) == ["voter"] * 5
    assert cluster.counts()[1:] == (4, 0)
    writes.check()


def test_apply_replaces_all_members_under_load(harness, tmp_path):
    """
    No write outage outlasts an election, the leader is removed last, and leadership moves only once.

    `--dry-run` shows the same changes beforehand, and a re-run is a no-op.
    """
    cluster = harness.cluster()
    old, leader = list(cluster.members), cluster.id_of(cluster.leader())
    cluster.single_use = True
    new = [cluster.new_member() for _ in range(3)]
    file = tmp_path / "members"
    file.write_text("".join(f"{m.name} {m.peer_url}\n" for m in new))
    planned = harness.run("apply", cluster.name, "--from", str(file), "--prune", "--dry-run", "--json")
    assert planned.code == 0, planned
    assert planned.json["verdict"] == "go"
    assert [step["member"] for step in planned.json["steps"]] == [m.name for m in new]
    assert planned.json["steps"][-1]["old"] == leader
    with WriteLoad(cluster, ports=all_client_ports(cluster)) as writes:
        apply = Apply(cluster, tmp_path, new, "--prune", "--yes")
        apply.start_members()
        result = apply.command.wait()
    assert result.code == 0, result
    assert result.json["outcome"] == "applied", result
    assert result.json["changes"] == [step["what"] for step in planned.json["steps"]]
    assert {row.name for row in cluster.member_list(through=new[0])} == {m.name for m in new}
    assert [request.code for request in cluster.sent("MoveLeader")] == ["OK"]
    writes.check()
    assert all(eventually(lambda m=m: m.process.exit_code() is not None, m.name) for m in old)
    # Update the clusters file as an operator would, because all of its endpoints have been removed.
    cluster.members[:] = new
    harness.write_clusters_file()
    rerun = harness.run(*apply.words, "--prune")
    assert rerun.code == 0, rerun
    assert f"{cluster.name} already has the desired members" in rerun.stdout, rerun


@pytest.mark.parametrize("registered_urls", ["http://LOCALHOST:{port}", "{peer_url},http://another.invalid:{port}"])
def test_apply_matches_equivalent_peer_urls(harness, tmp_path, registered_urls):
    """etcd stores peer URLs verbatim. The members file has the IP address instead, or only one of two URLs."""
    cluster = harness.cluster(fresh=True)
    cluster.policy, cluster.single_use = LOOSE, True
    before, member = cluster.roles(), cluster.members[2]
    urls = registered_urls.format(port=member.peer_port, peer_url=member.peer_url).split(",")
    client = cluster.client(cluster.leader())
    update = rpc_pb2.MemberUpdateRequest(ID=int(cluster.id_of(member), 16), peerURLs=urls)
    client.clusterstub.MemberUpdate(update, timeout=5)
    client.close()
    file = tmp_path / "members"
    file.write_text("".join(f"{m.name} {m.peer_url}\n" for m in cluster.members))
    harness.write_clusters_file()
    result = harness.run("apply", cluster.name, "--from", str(file), "--prune", "--json")
    assert result.code == 0, result
    assert result.json["outcome"] == "no-changes", result
    assert cluster.changes() == [], result
    assert cluster.roles() == before


def test_interrupted_apply_is_resumed_by_rerun(harness, tmp_path):
    """Ctrl-C stops only the command. A re-run attaches, rewrites the member env, and adds no member twice."""
    cluster = harness.cluster()
    members = [cluster.new_member() for _ in range(2)]
    apply = Apply(cluster, tmp_path, members)
    first = apply.path(members[0])
    eventually(first.exists, "the first member env")
    apply.command.interrupt()
    interrupted = apply.command.wait()
    assert interrupted.code == 130, interrupted
    assert "interrupted; the change continues" in interrupted.stderr, interrupted
    assert f"memberflow {' '.join(apply.words)}" in interrupted.stderr
    assert harness.status(cluster.workflow_id(members[0])) == "WORKFLOW_EXECUTION_STATUS_RUNNING"
    first.unlink()
    conflicting = harness.run("apply", cluster.name, "--from", str(apply.file), "--prune", "--json")
    assert conflicting.code == 2, conflicting
    assert "prune: off (yours: on)" in conflicting.json["error"], conflicting
    apply.start()
    apply.start_members()
    result = apply.command.wait()
    assert result.code == 0, result
    assert added_names(result.json) == [m.name for m in members], result
    assert list(cluster.roles().values()) == ["voter"] * 5
    assert len([request for request in cluster.sent("MemberAdd") if request.code == "OK"]) == 2


def test_watch_and_cancel_without_name_target_the_apply(harness, tmp_path):
    """`watch` exits with 4 while the apply is running, and `cancel` rolls back its current change."""
    cluster = harness.cluster()
    new = cluster.new_member()
    apply = Apply(cluster, tmp_path, [new, cluster.new_member()], "--timeout", "5s", "--requested-by", "dora")
    result = apply.command.wait()
    assert result.code == 4, result
    assert result.json["outcome"] == "started", result
    status = harness.run("status", cluster.name)
    assert "0 completed" in status.stdout, status
    watched = harness.run("watch", cluster.name, "--timeout", "1s")
    assert watched.code == 4, watched
    assert f"Add {new.name}" in watched.stderr, watched
    cancelled = harness.run("cancel", cluster.name, "--json")
    assert cancelled.code == 0, cancelled
    assert cancelled.json["outcome"] == "cancelled", cancelled
    assert cancelled.json["changes"] == [], cancelled
    adds, _, removals = cluster.counts()
    assert adds == removals
    assert list(cluster.roles().values()) == ["voter"] * 3
    rows = eventually(lambda: last_two_finished(harness, cluster), "the audit trail to be complete")
    assert sorted((row["operation"], row["outcome"], row["requested_by"]) for row in rows) == [
        ("apply", "cancelled", "dora"),
        ("join", "cancelled", "dora"),
    ]


def last_two_finished(harness: Harness, cluster: Cluster) -> list[dict[str, Any]]:
    """Return the last two changes if both have finished, or an empty list otherwise."""
    entries = list_changes(harness, cluster, "--limit", "2")
    return entries if len(entries) == 2 and "running" not in [row["outcome"] for row in entries] else []


def test_member_option_returns_when_that_member_is_added(harness, tmp_path):
    """With --member, every machine runs the same command and starts etcd as soon as it returns."""
    cluster = harness.cluster()
    members = [cluster.new_member() for _ in range(2)]
    applies = [Apply(cluster, tmp_path, members, "--member", member.name) for member in members]
    for apply, member in zip(applies, members, strict=True):
        result = apply.command.wait()
        assert result.code == 0, result
        assert result.json["outcome"] == "added", result
        assert result.json["member"] == member.name, result
        apply.start_member(member)
    assert harness.run("watch", cluster.name).code == 0
    rerun = harness.run(*applies[0].words, "--member", members[0].name, "--json")
    # The outcome is "already-voter" if the command sees the comparison before the apply has finished.
    assert rerun.code == 0, rerun
    assert rerun.json["outcome"] in ("no-changes", "already-voter"), rerun
    unlisted = harness.run(*applies[0].words, "--member", "nobody")
    assert unlisted.code == 2, unlisted
    assert "nobody is not among the desired members" in unlisted.stderr, unlisted


@pytest.mark.parametrize("new_members", [0, 1], ids=["alone", "with a new member"])
def test_member_option_waits_while_removal_is_queued(harness, tmp_path, new_members):
    """A member whose removal is queued is not reported as a voter. The command follows the apply instead."""
    cluster = harness.cluster()
    cluster.policy = LOOSE
    old = cluster.members[0]
    desired = [old, *(cluster.new_member() for _ in range(new_members))]
    ahead = cluster.join(cluster.new_member())
    ahead.member_env()
    assert cluster.remove(old.name, "--no-wait").wait().code == 0
    result = Apply(cluster, tmp_path, desired, "--member", old.name, "--timeout", "0s").command.wait()
    assert result.code == 4, result
    assert result.json["outcome"] == "started", result


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_member_option_finds_a_dead_voter_by_its_peer_url(harness, tmp_path, host):
    """The list gives the dead voter's name to a healthy one, and a new name to the dead one."""
    cluster = harness.cluster(fresh=True)
    dead = dead_follower(cluster)
    healthy = next(member for member in cluster.members if member is not dead)
    dead_url = dead.peer_url.replace("127.0.0.1", host)
    file = tmp_path / "members.txt"
    file.write_text(f"etcd-4 {dead_url}\n{dead.name} {healthy.peer_url}\n")
    apply = ("apply", cluster.name, "--from", str(file), "--json")

    refused = harness.run(*apply, "--member", "etcd-4", "--env-dir", str(tmp_path))
    assert refused.code == 1, refused
    assert refused.json["reason_code"] == "AlreadyStarted", refused
    assert f"replace {cluster.name} {cluster.id_of(dead)} etcd-4" in refused.json["hint"], refused
    for options in (("--member", "etcd-4"), ("--member", dead.name, "--env-dir", str(tmp_path))):
        result = harness.run(*apply, *options)
        assert result.json["outcome"] == "already-voter", result
        assert {"NameMismatch", "VoterDown"} <= set(result.json["warning_codes"]), result


def test_https_urls_for_members_that_use_http_cause_a_warning(harness, tmp_path):
    cluster = harness.cluster()
    urls = {member.name: member.peer_url.replace("http:", "https:") for member in cluster.members}
    file = tmp_path / "members.txt"
    file.write_text("".join(f"{name} {url}\n" for name, url in urls.items()))
    apply = ("apply", cluster.name, "--from", str(file), "--prune")
    join = ("join", cluster.name, "etcd-1", "--peer-url", urls["etcd-1"])
    for command in (apply, (*apply, "--member", "etcd-1"), join):
        for options in ((), ("--dry-run",)):
            result = harness.run(*command, *options, "--json")
            assert result.code == 0, result
            assert "MixedPeerSchemes" in result.stdout, result
    assert cluster.counts() == (0, 0, 0)


def test_apply_refuses_invalid_member_list(harness, tmp_path):
    """The command exits with 5 before sending any request, and names the conflicting member. --dry-run agrees."""
    cluster = harness.cluster()
    file, env_dir = tmp_path / "members", tmp_path / "not" / "there"
    file.write_text("etcd-1=http://127.0.0.1:1\n")
    args = ("apply", cluster.name, "--from", str(file), "--json")
    result = harness.run(*args, "--env-dir", str(env_dir))
    assert result.code == 5, result
    assert result.json["outcome"] == "refused", result
    assert env_dir.is_dir(), result
    assert "the name etcd-1 is already used by etcd-1" in result.json["reason"]
    planned = harness.run(*args, "--dry-run")
    assert planned.code == 5, planned
    assert planned.json["verdict"] == "refuse"
    assert planned.json["steps"] == []
    too_few = harness.run("apply", cluster.name, "--from", str(file), "--prune", "--json")
    assert too_few.code == 5, too_few
    assert "min_voters is 3" in too_few.json["reason"], too_few
    unwritable = harness.run(*args, "--env-dir", "/proc")
    assert unwritable.code == 2, unwritable
    assert "/proc/" in unwritable.json["error"], unwritable
    assert cluster.changes() == []


def test_apply_stops_at_failed_change_and_rerun_resumes(harness, tmp_path):
    """The failed change is named, completed changes are kept, and a re-run performs the remaining ones."""
    cluster = harness.cluster()
    cluster.policy = {**LOOSE, "start_timeout": "2s"}
    members = [cluster.new_member() for _ in range(2)]
    apply = Apply(cluster, tmp_path, members)
    apply.start_member(members[0])
    result = apply.command.wait()
    assert result.code == 1, result
    assert added_names(result.json) == [members[0].name], result
    assert f"Add {members[1].name}" in result.json["reason"]
    assert list(cluster.roles().values()) == ["voter"] * 4
    cluster.policy = LOOSE
    rerun_dir = tmp_path / "again"
    rerun_dir.mkdir()
    rerun = Apply(cluster, rerun_dir, members)
    rerun.start_member(members[1])
    result = rerun.command.wait()
    assert result.code == 0, result
    assert added_names(result.json) == [members[1].name], result


def test_apply_from_stdin_suggests_a_command_that_resumes_it_after_a_timeout(harness):
    cluster = harness.cluster()
    cluster.policy = {"start_timeout": "1s"}
    harness.write_clusters_file()
    new = cluster.new_member()
    command = f"echo {new.name} {new.peer_url} | memberflow apply {cluster.name} --from - --json"
    outcome = run_in_shell(harness.env, command).json
    assert outcome["failure"] == "StartTimeout"
    suggested = outcome["hint"].split("`")[-2]
    plan = run_in_shell(harness.env, f"{suggested} --dry-run").json
    assert [step["what"] for step in plan["steps"]] == [f"Add {new.name}"]


URL_A, URL_B = "http://127.0.0.1:1", "http://127.0.0.1:2"
INVALID_FILES = {
    "no such file": (None, "No such file"),
    "empty": ("# none\n\n", "lists no members"),
    "name without URL": (f"first {URL_A}\nb\n", ":2: expected a name and its peer URLs"),
    "extra field": (f"first {URL_A} voter\n", ":1: 'voter' has the scheme ''"),
    "invalid URL": (f"first {URL_A}\nb 127.0.0.1:2380\n", ":2: '127.0.0.1:2380' has the scheme ''"),
    "invalid name": (f"first {URL_A}\na/b {URL_B}\n", "not a valid name"),
    "duplicate name": (f"first {URL_A}\nfirst {URL_B}\n", "first"),
    "duplicate peer URL": (f"first {URL_A}\nb {URL_A}\n", URL_A),
    "too many members": ("".join(f"m{n} http://127.0.0.1:{n}\n" for n in range(1, 52)), "members: "),
}


@pytest.mark.parametrize("case", INVALID_FILES)
def test_apply_rejects_invalid_members_file(harness, tmp_path, case):
    """The command exits with 2, describes the error, and starts no workflow."""
    text, message = INVALID_FILES[case]
    file = tmp_path / "members"
    if text is not None:
        file.write_text(text)
    cluster = f"no-{case.replace(' ', '-')}"
    result = harness.run("apply", cluster, "--from", str(file), timeout=20)
    assert result.code == 2, result
    assert message in result.stderr
    assert "Traceback" not in result.stderr
    with pytest.raises(RPCError, match="not found"):
        harness.describe(apply_id(cluster))


# ---- The audit trail ----


def list_changes(harness: Harness, cluster: Cluster, *args: str) -> list[dict[str, Any]]:
    result = harness.run("changes", cluster.name, "--json", *args)
    assert result.code == 0, result
    return result.json["changes"]


def test_changes_lists_audit_trail(harness):
    """Changes are listed newest first, with their operation, member, outcome, requester and duration."""
    cluster = harness.cluster()
    join = cluster.join(cluster.new_member(), "--requested-by", "alice")
    empty = harness.run("changes", cluster.name, "--since", "1ms")
    assert empty.code == 0, empty
    assert f"No matching changes found for {cluster.name}" in empty.stdout, empty
    join.start_member()
    assert join.wait().code == 0
    missing = cluster.remove("gone", "--ignore-missing", "--requested-by", "bob").wait()
    assert missing.code == 0, missing
    cluster.policy = {"min_voters": 5}
    refused = cluster.remove("etcd-1").wait()
    assert refused.code == 5, refused
    running = cluster.join(cluster.new_member())
    running.member_env()
    entries = eventually(lambda: last_four_changes(harness, cluster), "the audit trail to be complete")
    assert [(row["operation"], row["member"], row["outcome"]) for row in entries] == [
        ("join", running.new.name, "running"),
        ("remove", "etcd-1", "refused"),
        ("remove", "gone", "already-removed"),
        ("join", join.new.name, "promoted"),
    ]
    assert [row["requested_by"] for row in entries[2:]] == ["bob", "alice"]
    assert "@" in entries[0]["requested_by"]
    assert "min_voters is 5" in entries[1]["reason"]
    for row, result in ((entries[3], join.wait()), (entries[2], missing)):
        assert row["workflow_id"] == result.json["workflow_id"]
        assert row["run_id"] == result.json["run_id"]
        assert abs(row["seconds"] - result.json["seconds"]["total"]) < 1
    assert entries[0]["seconds"] is None  # a running change's duration would require Temporal's clock
    assert [row["member"] for row in list_changes(harness, cluster, "--limit", "2")] == [running.new.name, "etcd-1"]
    table = harness.run("changes", cluster.name)
    assert table.code == 0
    for word in ("alice", "promoted", "refused", "running", "gone"):
        assert word in table.stdout
    harness.cancel(cluster.workflow_id(running.new))
    running.wait_for_exit()


def test_changes_shows_requester_for_other_clients(harness):
    """If a workflow was started without memberflow's memo, the requester is read from its input."""
    cluster = harness.cluster()
    workflow_id = change_id(cluster.name, "remove", "nobody")
    request = {"cluster": cluster.name, "member": "nobody", "ignore_missing": True, "requested_by": "carol"}
    args = ("--workflow-id", workflow_id, "--type", "RemoveMember", "--task-queue", TASK_QUEUE)
    harness.temporal("workflow", "execute", *args, "--input", json.dumps(request))
    row = eventually(lambda: list_changes(harness, cluster, "--limit", "1"), "the change to be visible")[0]
    assert row["workflow_id"] == workflow_id
    assert row["requested_by"] == "carol"


def last_four_changes(harness: Harness, cluster: Cluster) -> list[dict[str, Any]]:
    """Return the last four changes once three of them are shown as finished. Visibility lags slightly."""
    entries = list_changes(harness, cluster)[:4]
    return entries if [row["outcome"] for row in entries].count("running") == 1 else []
