"""Watching all changes of a cluster, filtering past changes, and dry runs."""

from __future__ import annotations

import signal
import subprocess
import sys

import pytest

from memberflow.cli import watch
from memberflow.client import changes
from memberflow.client.errors import UNAVAILABLE, CommandError
from support.harness.core import eventually
from support.harness.running_apply import Apply


@pytest.fixture
def waiting_join(harness):
    """Return a join that is waiting for its new member to start."""
    join = harness.cluster().join(harness.in_use[-1].new_member(), "--requested-by", "ann")
    join.member_env()
    return join


def test_watch_cluster_waits_until_no_change_is_running(harness, waiting_join):
    """
    Scripts that must not disturb a change rely on this.

    The exit code is 4 while one is running, and 0 afterwards.
    """
    cluster, workflow_id = waiting_join.cluster.name, waiting_join.cluster.workflow_id(waiting_join.new)
    early = harness.run("watch", cluster, "--timeout", "1s", "--json")
    assert early.code == 4, early
    assert early.json == {"cluster": cluster, "running": [workflow_id]}, early
    watching = harness.command("watch", cluster)
    eventually(lambda: "[2/4] Waiting for" in watching.stderr_so_far(), "the change to be shown")
    waiting_join.start_member()
    result = watching.wait()
    assert result.code == 0, result
    assert result.stdout == f"No changes are running in {cluster}.\n", result
    assert f"Added {waiting_join.new.name} to {cluster} as a voter" in result.stderr


def test_empty_name_is_a_usage_error(harness, tmp_path):
    """It comes from an unset variable, and must not select the apply, or every change."""
    cluster = harness.cluster()
    apply = Apply(cluster, tmp_path, cluster.members)
    assert apply.command.wait().code == 0
    commands = [(command, cluster.name) for command in ("watch", "cancel", "resume", "env")]
    for command in (*commands, ("watch", cluster.name, "--operation"), (*apply.words, "--member")):
        result = harness.run(*command, "", "--json")
        assert result.code == 2, result
        assert "is empty" in result.json["error"], result


def test_unknown_cluster_is_an_error_rather_than_idle(harness):
    """The error lists the configured clusters."""
    cluster = harness.cluster()
    for command in ("watch", "changes", "status"):
        result = harness.run(command, "prdo")
        assert result.code == 2, result
        assert f"no cluster 'prdo' in {harness.clusters_file} (configured clusters: " in result.stderr, result
        assert cluster.name in result.stderr, result


def test_watch_fails_if_joined_member_is_no_longer_a_voter(harness):
    """A script that waits for a promotion must not be satisfied by an old one."""
    cluster = harness.cluster()
    join = cluster.join(new := cluster.new_member())
    join.start_member()
    assert join.wait().code == 0
    assert harness.run("watch", cluster.name, new.name).code == 0
    assert harness.run("remove", cluster.name, new.name).code == 0
    past = harness.run("watch", cluster.name, new.name, "--operation", "join")
    assert past.code == 1, past
    assert "is no longer a voter" in past.stderr, past


def test_watch_survives_sighup_under_nohup(harness, waiting_join, tmp_path):
    cluster, name = waiting_join.cluster.name, waiting_join.new.name
    command = ["nohup", sys.executable, "-m", "memberflow", "watch", cluster, name]
    with (tmp_path / "output").open("w+") as output:
        watching = subprocess.Popen(command, env=harness.env, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        eventually(lambda: "[2/4] Waiting for" in (tmp_path / "output").read_text(), "the change to be shown")
        watching.send_signal(signal.SIGHUP)
        waiting_join.start_member()
        assert watching.wait(60) == 0


def test_timeout_before_env_file_is_written_suggests_same_command(harness, waiting_join, tmp_path):
    """`memberflow watch` would not write the file."""
    cluster = waiting_join.cluster
    new, file = cluster.new_member(), tmp_path / "join.env"
    args = ("join", cluster.name, new.name, "--peer-url", new.peer_url, "--env-file", str(file), "--timeout", "1s")
    result = harness.run(*args, "--json")
    assert result.code == 4, result
    assert result.json["hint"] == f"follow its progress: `memberflow {' '.join(args)} --json`", result


async def test_visibility_error_is_not_reported_as_idle(monkeypatch):
    """A script would proceed if `watch` reported that no change is running."""

    async def unknown(*_):
        return [], "Temporal could not list the changes"

    monkeypatch.setattr(changes, "read_open_change_statuses", unknown)
    with pytest.raises(CommandError) as caught:
        await watch._open_change_ids(None, "prod")
    assert caught.value.exit_code == UNAVAILABLE


def test_changes_filters_by_operation_outcome_and_age(harness, waiting_join):
    cluster, name = waiting_join.cluster.name, waiting_join.new.name
    assert harness.run("cancel", cluster, name).code == 0
    assert waiting_join.wait().code == 1

    def listed(*args):
        result = harness.run("changes", cluster, *args, "--json")
        assert result.code == 0, result
        return [change["member"] for change in result.json["changes"]]

    eventually(lambda: name in listed("--outcome", "cancelled"), "the cancellation to reach visibility")
    assert name in listed("--operation", "join", "--since", "1h")
    assert name not in listed("--operation", "remove")
    assert name not in listed("--outcome", "promoted", "--outcome", "failed")
    assert listed("--since", "1ms") == []
    unknown = harness.run("changes", cluster, "--outcome", "lost")
    assert unknown.code == 2, unknown
    assert "promoted" in unknown.stderr, unknown


def test_dry_run_starts_nothing(harness, tmp_path):
    """The exit code says whether the change would run."""
    cluster = harness.cluster()
    new, voter = cluster.new_member(), cluster.members[0].name
    harness.write_clusters_file()
    url = ("--peer-url", new.peer_url)
    members = tmp_path / "members.txt"
    members.write_text(f"{new.name} {new.peer_url}\n")
    for args, code, verdict in (
        (("join", cluster.name, new.name, *url), 0, "go"),
        (("replace", cluster.name, voter, new.name, *url), 0, "go"),
        (("remove", cluster.name, voter), 5, "refuse"),
        (("apply", cluster.name, "--from", str(members), "--env-dir", str(tmp_path / "env")), 0, "go"),
    ):
        dry = harness.run(*args, "--dry-run", "--json")
        assert dry.code == code, dry
        assert dry.json["verdict"] == verdict, dry
    assert not (tmp_path / "env").exists()
    query = f"WorkflowId STARTS_WITH 'memberflow:{cluster.name}:' AND ExecutionStatus = 'Running'"
    assert harness.temporal("workflow", "list", "--query", query) in ([], None)
    assert cluster.changes() == []
