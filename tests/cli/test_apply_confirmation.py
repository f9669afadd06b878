"""`apply --prune` removes a member only after a confirmation on a terminal, or with --yes."""

from __future__ import annotations

import pytest

from support.harness.command import run_in_shell
from support.harness.core import follower
from support.policies import LOOSE

PROMPT = "Only 'yes' will be accepted: "


@pytest.fixture
def cluster(harness):
    """Return a cluster whose policy allows it to shrink."""
    cluster = harness.cluster()
    cluster.policy = LOOSE
    harness.write_clusters_file()
    return cluster


@pytest.fixture
def unlisted(cluster):
    """Return the voter that `members_file` omits."""
    return follower(cluster)


@pytest.fixture
def members_file(cluster, unlisted, tmp_path):
    path = tmp_path / "members.txt"
    path.write_text(format_members(member for member in cluster.members if member is not unlisted))
    return path


def format_members(members):
    return "".join(f"{member.name} {member.peer_url}\n" for member in members)


def assert_only_removed(cluster, member):
    assert {entry.name for entry in cluster.member_list()} == {m.name for m in cluster.members} - {member.name}


@pytest.mark.parametrize("from_stdin", [False, True], ids=["file", "stdin"])
def test_yes_applies_the_plan(cluster, unlisted, members_file, interactive, from_stdin):
    """If the members are piped in, the reply is read from the controlling terminal."""
    source, stdin = ("-", members_file.read_text()) if from_stdin else (members_file.name, None)
    command = interactive("apply", cluster.name, "--from", source, "--prune", stdin=stdin)
    command.wait_for_text(PROMPT)
    assert command.terminal.screen.splitlines() == [
        f"memberflow will make the following changes to {cluster.name}:",
        "",
        f"  1. Remove {unlisted.name} ({cluster.id_of(unlisted)})",
        "",
        "Plan: 0 members to add, 1 to remove.",
        "",
        "Do you want to apply these changes? Removing a member cannot be undone.",
        PROMPT,
    ]
    assert cluster.changes() == []
    command.terminal.type("yes\n")
    code, screen = command.wait()
    assert code == 0, screen
    assert f"Applied 1 change to {cluster.name}" in screen, screen
    assert_only_removed(cluster, unlisted)


@pytest.mark.parametrize(
    ("reply", "exit_code", "message"),
    [
        ("no\n", 1, "the apply was not confirmed. No changes were made."),
        ("y\n", 1, "the apply was not confirmed. No changes were made."),
        ("\x04", 1, "the apply was not confirmed. No changes were made."),
        ("\x03", 130, "interrupted; nothing was started"),
    ],
    ids=["no", "y", "Ctrl-D", "Ctrl-C"],
)
def test_any_other_reply_starts_nothing(cluster, members_file, interactive, reply, exit_code, message):
    command = interactive("apply", cluster.name, "--from", members_file.name, "--prune")
    command.wait_for_text(PROMPT)
    command.terminal.type(reply)
    code, screen = command.wait()
    assert code == exit_code, screen
    assert screen.splitlines()[-1] == f"Error: {message}", screen
    assert cluster.changes() == []
    assert list(cluster.harness.executions.running(cluster.name)) == []


@pytest.mark.parametrize("path", ["/dev/stdin", "/dev/fd/0"])
def test_members_piped_through_a_path_to_stdin_need_confirmation(cluster, members_file, interactive, path):
    command = interactive("apply", cluster.name, "--from", path, "--prune", stdin=members_file.read_text())
    command.wait_for_text(PROMPT)
    command.terminal.type("no\n")
    code, screen = command.wait()
    assert code == 1, screen
    assert cluster.changes() == []


def test_yes_option_skips_the_prompt(cluster, unlisted, members_file, interactive):
    code, screen = interactive("apply", cluster.name, "--from", members_file.name, "--prune", "--yes").wait(30)
    assert code == 0, screen
    assert PROMPT not in screen, screen
    assert_only_removed(cluster, unlisted)


@pytest.mark.parametrize("options", [(), ("--no-wait",), ("--json",)], ids=["plain", "--no-wait", "--json"])
def test_removal_without_a_terminal_requires_yes(harness, cluster, unlisted, members_file, options):
    result = harness.run("apply", cluster.name, "--from", str(members_file), "--prune", *options)
    assert result.code == 1, result
    assert f"1. Remove {unlisted.name} " in result.stderr, result
    assert "--yes" in (result.json["hint"] if "--json" in options else result.stderr), result
    assert cluster.changes() == []
    assert list(harness.executions.running(cluster.name)) == []


@pytest.mark.parametrize("redirection", ["2>log", "</dev/null"])
def test_removal_with_a_redirected_terminal_requires_yes(cluster, members_file, interactive, tmp_path, redirection):
    args = ("apply", cluster.name, "--from", str(members_file), "--prune")
    code, screen = interactive(*args, redirection=redirection).wait()
    assert code == 1, screen
    assert "--yes" in ((tmp_path / "log").read_text() if redirection == "2>log" else screen), screen
    assert cluster.changes() == []


def test_hint_confirms_a_piped_list(harness, cluster, unlisted, members_file):
    refused = run_in_shell(harness.env, f"cat {members_file} | memberflow apply {cluster.name} --from - --prune --json")
    assert refused.code == 1, refused
    result = run_in_shell(harness.env, refused.json["hint"].split("`")[-2])
    assert result.code == 0, result
    assert_only_removed(cluster, unlisted)


def test_attaching_without_a_terminal_needs_no_confirmation(harness, cluster, unlisted, members_file):
    cluster.new_member()
    members_file.write_text(format_members(member for member in cluster.members if member is not unlisted))
    args = ("apply", cluster.name, "--from", str(members_file), "--prune", "--no-wait", "--json")
    started = harness.run(*args, "--yes")
    assert started.code == 0, started
    attached = harness.run(*args)
    assert attached.code == 0, attached
    assert attached.json["run_id"] == started.json["run_id"]


def test_no_prompt_if_nothing_would_be_removed(cluster, interactive, tmp_path):
    """This holds both for an empty plan and for one that only adds a member."""
    path, args = tmp_path / "members.txt", ("apply", cluster.name, "--from", "members.txt", "--prune")
    path.write_text(format_members(cluster.members))
    code, screen = interactive(*args).wait(30)
    assert code == 0, screen
    assert PROMPT not in screen, screen
    assert "No changes: " in screen, screen
    new = cluster.new_member()
    path.write_text(format_members(cluster.members))
    code, screen = interactive(*args, "--member", new.name).wait(30)
    assert code == 0, screen
    assert PROMPT not in screen, screen
    assert f"Added {new.name} " in screen, screen
