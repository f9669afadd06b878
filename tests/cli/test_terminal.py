"""Everyday commands on an 80-column terminal: the result comes first, every line fits, and every hint works."""

from __future__ import annotations

import re

import pytest
from pseudo_terminal import COLUMNS, ESCAPE_SEQUENCE, Terminal
from typer import Context
from typer.main import get_command

from memberflow.cli.main import app
from support.env_files import read_env_file
from support.harness.command import _ForkedCommand

# Paths are never split, and a test's directory can be longer than a line.
PATH = re.compile(r"/\S+")
# The progress lines that precede a result on stderr.
PROGRESS = re.compile(r"\A(?:(?:Running preflight checks|\[\d/\d\] .*| {6}.*)\n)*")
# A hint that suggests one of these commands is executed.
READ_ONLY_COMMANDS = ("status", "watch", "env", "changes")


@pytest.fixture
def run_on_terminal(harness):
    """Return a function that runs a command, checks its line widths and hints, and returns its exit code and result."""

    def run(*args):
        stdout, stderr = Terminal(), Terminal()
        code = _ForkedCommand({**harness.env, "TERM": "xterm"}, args, stdout.path, stderr.path).wait(120)
        stdout.close()
        stderr.close()
        lines = re.split(r"[\r\n]", ESCAPE_SEQUENCE.sub("", f"{stdout.output}\n{stderr.output}"))
        assert [line for line in lines if len(line) > COLUMNS and not PATH.fullmatch(line.lstrip())] == [], args
        text = stdout.screen or PROGRESS.sub("", stderr.screen)
        for hint in suggested_commands(text):
            assert_command_works(harness, hint)
        return code, " ".join(text.split())

    return run


def suggested_commands(text):
    """Yield the arguments of each `memberflow` command in a `Next:` hint."""
    for paragraph in re.findall(r"^Next: (.*?)(?=^\S+:|^  (?!memberflow)|\Z)", text, re.MULTILINE | re.DOTALL):
        yield from re.findall(r"^  memberflow (.+)", paragraph, re.MULTILINE)
        yield from re.findall(r"`memberflow ([^`]+)`", " ".join(paragraph.replace("\\\n", " ").split()))


def assert_command_works(harness, hint):
    """Assert that the arguments parse, and run the command if it is read-only."""
    args, group = hint.split(), get_command(app)
    name, command, rest = group.resolve_command(Context(group), args)
    command.make_context(name, rest)
    if name in READ_ONLY_COMMANDS:
        timeout = ["--timeout", "0s"] if name == "watch" else []
        assert harness.run(*args, *timeout).code in (0, 1, 4), hint


def test_join_lifecycle_and_refused_removals(harness, run_on_terminal, tmp_path):
    cluster = harness.cluster(fresh=True)  # `changes` would also list those of earlier tests, whose names can be long
    new, name, voter = cluster.new_member(), cluster.name, cluster.members[0].name
    url = ("--peer-url", new.peer_url)
    assert run_on_terminal("status", name)[1].startswith(
        f"Cluster {name}: 3/3 voters healthy, failure tolerance 1, etcd 3."
    )
    code, text = run_on_terminal("join", name, new.name, *url, "--dry-run")
    headline = f"Would add {new.name} to {name}: 4 voters (was 3), failure tolerance 1 (unchanged)."
    assert code == 0, text
    assert text.startswith(headline), text
    file = tmp_path / "join.env"
    code, text = run_on_terminal("join", name, new.name, *url, "--until", "added", "--env-file", str(file))
    added = rf"Added {new.name} to {name} as a learner \([\d.]+s\)\. Next: enable and start etcd"
    assert code == 0, text
    assert re.match(added, text), text
    text = run_on_terminal("status", name)[1]
    assert f"running Add {new.name} to {name}: [2/4] Waiting for {new.name} to start" in text
    assert re.search(rf"{new.name} [0-9a-f]+ learner not started", text)
    code, text = run_on_terminal("watch", name, new.name, "--timeout", "1s")
    headline = f"Timed out waiting. The change is still running. Add {new.name} to {name}"
    assert code == 4, text
    assert text.startswith(headline), text

    text = run_on_terminal("remove", name, new.name)[1]
    assert text.startswith(f"Error: another change is currently adding {new.name}"), text
    assert "(BeingJoined). No changes were made." in text
    code, text = run_on_terminal("remove", name, voter)
    assert code == 5, text
    assert text.startswith(f"Error: cannot remove {voter}: 2 voters would remain"), text
    command = f"memberflow replace {name} {cluster.id_of(cluster.members[0])} NAME --peer-url URL"
    assert f"No changes were made. Next: replace it instead with {command}" in text
    assert run_on_terminal("remove", name, voter, "--dry-run")[1].startswith(
        f"Would be refused: cannot remove {voter}: 2 voters"
    )
    code, text = run_on_terminal("remove", name, "etcd-33")
    assert code == 5, text
    assert "has no member etcd-33, and there is no record of this command removing it" in text, text
    assert run_on_terminal("remove", name, "etcd-33", "--ignore-missing")[0] == 0

    new.start(read_env_file(file))
    code, text = run_on_terminal("watch", name, new.name)
    assert code == 0, text
    assert text.startswith(f"Added {new.name} to {name} as a voter ("), text
    code, text = run_on_terminal("doctor")
    assert code == 0, text
    assert text.startswith("Temporal and the workers are available. Reachable clusters: "), text
    assert run_on_terminal("watch", name) == (0, f"No changes are running in {name}.")
    assert f"join {new.name} promoted" in run_on_terminal("changes", name)[1]


def test_env_after_cancelled_join(harness, run_on_terminal):
    cluster = harness.cluster()
    new, name = cluster.new_member(), cluster.name
    assert run_on_terminal("join", name, new.name, "--peer-url", new.peer_url, "--no-wait")[0] == 0
    assert re.match(
        f"(Rolled back|Stopped) the join of {new.name}: cancelled by ", run_on_terminal("cancel", name, new.name)[1]
    )
    code, text = run_on_terminal("env", name, new.name)
    assert code == 1, text
    assert f"must not be used, because the join of {new.name} did not succeed" in text, text


def test_env_after_refused_join(harness, run_on_terminal):
    """There never was a member env, and repeating the join would not produce one."""
    cluster = harness.cluster()
    voter, name = cluster.members[0].name, cluster.name
    assert run_on_terminal("join", name, voter, "--peer-url", cluster.new_member().peer_url)[0] == 5
    code, text = run_on_terminal("env", name, voter)
    message = f"no member env is available, because the join of {voter} was refused: the name {voter} "
    assert code == 1, text
    assert message in text, text
    assert f"Next: check the members: memberflow status {name}" in text
