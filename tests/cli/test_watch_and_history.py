"""Watching all changes of a cluster, and filters of past ones. Dry runs, and a default cluster."""

from __future__ import annotations

import signal
import subprocess
import sys

import pytest

from memberflow.cli import watch
from memberflow.client import changes
from memberflow.client.errors import UNAVAILABLE, CommandError
from support.harness.core import eventually


@pytest.fixture
def waiting(harness):
    """A join that waits for its member."""
    join = harness.cluster().join(harness.in_use[-1].new_member(), "--requested-by", "ann")
    join.member_env()
    return join


def test_a_cluster_is_watched_until_it_is_at_rest(harness, waiting):
    """Exit code 4 while a change runs, and 0 after the last one, for a script that must not disturb a change."""
    cluster, workflow_id = waiting.cluster.name, waiting.cluster.workflow_id(waiting.new)
    early = harness.run("watch", cluster, "--timeout", "1s", "--json")
    assert (early.code, early.json) == (4, {"cluster": cluster, "running": [workflow_id]}), early
    watching = harness.command("watch", cluster)
    eventually(lambda: "2/4 starts" in watching.stderr_so_far(), "the change to be shown")
    waiting.start_member()
    end = watching.wait()
    assert (end.code, end.stdout) == (0, f"No change of {cluster} is open.\n"), end
    assert f"{waiting.new.name} votes in {cluster}" in end.stderr


def test_a_mistyped_cluster_is_not_at_rest(harness):
    """The answer has the names that there are, as that of `status`."""
    cluster = harness.cluster()
    for command in ("watch", "changes", "status"):
        end = harness.run(command, "prdo")
        assert (end.code, f"no cluster 'prdo' in {harness.clusters_file} (it has: " in end.stderr) == (2, True), end
        assert cluster.name in end.stderr, end


def test_a_join_of_the_past_is_no_vote_of_today(harness):
    """A script that waits for the vote with `watch` must not be told of one that has gone."""
    cluster = harness.cluster()
    join = cluster.join(new := cluster.new_member())
    join.start_member()
    assert join.wait().code == 0
    assert harness.run("watch", cluster.name, new.name).code == 0
    assert harness.run("remove", cluster.name, new.name).code == 0
    past = harness.run("watch", cluster.name, new.name, "--operation", "join")
    assert (past.code, "does not vote any more" in past.stderr) == (1, True), past


def test_a_terminal_that_closes_under_nohup(harness, waiting, tmp_path):
    """The command goes on."""
    cluster, name = waiting.cluster.name, waiting.new.name
    command = ["nohup", sys.executable, "-m", "memberflow", "watch", cluster, name]
    with (tmp_path / "said").open("w+") as said:
        watching = subprocess.Popen(command, env=harness.env, stdin=subprocess.DEVNULL, stdout=said, stderr=said)
        eventually(lambda: "2/4 starts" in (tmp_path / "said").read_text(), "the change to be shown")
        watching.send_signal(signal.SIGHUP)
        waiting.start_member()
        assert watching.wait(60) == 0


def test_a_file_is_written_by_the_same_command_alone(harness, waiting, tmp_path):
    """So that is the next step of a command that stops waiting before the learner is added."""
    cluster = waiting.cluster
    new, file = cluster.new_member(), tmp_path / "join.env"
    words = ("join", cluster.name, new.name, "--peer-url", new.peer_url, "--env-file", str(file), "--timeout", "1s")
    end = harness.run(*words, "--json")
    assert (end.code, end.json["hint"]) == (4, f"`memberflow {' '.join(words)} --json` follows it"), end


async def test_no_answer_is_no_rest(monkeypatch):
    """A script goes on when `watch` says that no change is open."""

    async def unknown(*_):
        return [], "Temporal could not list the changes"

    monkeypatch.setattr(changes, "open_changes", unknown)
    with pytest.raises(CommandError) as failed:
        await watch._open_change_ids(None, "prod")
    assert failed.value.code == UNAVAILABLE


def test_changes_are_filtered(harness, waiting):
    """By kind, outcome and age."""
    cluster, name = waiting.cluster.name, waiting.new.name
    assert harness.run("cancel", cluster, name).code == 0
    assert waiting.wait().code == 1

    def listed(*args):
        ran = harness.run("changes", cluster, *args, "--json")
        assert ran.code == 0, ran
        return [each["member"] for each in ran.json["changes"]]

    eventually(lambda: name in listed("--outcome", "cancelled"), "the ended change to be listed")
    assert name in listed("--operation", "join", "--since", "1h")
    assert name not in listed("--operation", "remove")
    assert name not in listed("--outcome", "promoted", "--outcome", "failed")
    assert listed("--since", "1ms") == []
    unknown = harness.run("changes", cluster, "--outcome", "lost")
    assert (unknown.code, "promoted" in unknown.stderr) == (2, True), unknown


def test_a_dry_run_starts_nothing(harness, tmp_path):
    """Whichever command would change something: the exit code says whether it would."""
    cluster = harness.cluster()
    new, voter = cluster.new_member(), cluster.members[0].name
    harness.write_clusters_file()
    url = ("--peer-url", new.peer_url)
    members = tmp_path / "members.txt"
    members.write_text(f"{new.name} {new.peer_url}\n")
    for args, verdict in (
        (("join", cluster.name, new.name, *url), (0, "go")),
        (("replace", cluster.name, voter, new.name, *url), (0, "go")),
        (("remove", cluster.name, voter), (5, "refuse")),
        (("apply", cluster.name, "--from", str(members), "--env-dir", str(tmp_path / "made")), (0, "go")),
    ):
        dry = harness.run(*args, "--dry-run", "--json")
        assert (dry.code, dry.json["verdict"]) == verdict, dry
    assert not (tmp_path / "made").exists()
    query = f"WorkflowId STARTS_WITH 'memberflow:{cluster.name}:' AND ExecutionStatus = 'Running'"
    assert harness.temporal("workflow", "list", "--query", query) in ([], None)
    assert cluster.changes() == []
