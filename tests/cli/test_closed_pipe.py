"""A command whose reader has closed the pipe, as `head` does, reports neither a failed change nor a passed gate."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from support.env_files import read_env_file


@pytest.fixture
def run_into_closed_pipe(harness, tmp_path):
    """Yield a function that runs a command with a closed pipe as its stdout, and optionally as its stderr too."""
    reader, pipe = os.pipe()
    os.close(reader)
    env = {**harness.env, "PYTHONUNBUFFERED": "", "XDG_STATE_HOME": str(tmp_path)}

    def run(*args, stderr=subprocess.PIPE):
        command = [sys.executable, "-m", "memberflow", *args]
        return subprocess.run(command, env=env, stdout=pipe, stderr=stderr, text=True, timeout=120, check=False)

    yield run
    os.close(pipe)


@pytest.mark.parametrize("command", ["--version", "--help", "down --json", "status NAME", "status NAME -o endpoints"])
def test_command_without_a_change_exits_with_130(harness, run_into_closed_pipe, command):
    """The write fails outside the event loop, inside it, or only when stdout is flushed at the exit."""
    result = run_into_closed_pipe(*command.replace("NAME", harness.cluster().name).split())
    assert result.returncode == 130, result
    assert "Error" not in result.stderr, result


def test_change_continues_and_keeps_the_exit_code_of_its_result(harness, run_into_closed_pipe, tmp_path):
    cluster = harness.cluster()
    new, file = cluster.new_member(), tmp_path / "join.env"
    join = ("join", cluster.name, new.name, "--peer-url", new.peer_url)
    without_progress = run_into_closed_pipe(*join, stderr=subprocess.STDOUT)
    assert without_progress.returncode == 130, without_progress
    assert harness.run("watch", cluster.name, new.name, "--timeout", "0s").code == 4

    added = run_into_closed_pipe(*join, "--until", "added", "--env-file", str(file))
    assert added.returncode == 0, added
    new.start(read_env_file(file))
    promoted = run_into_closed_pipe(*join, "-o", "name")
    assert promoted.returncode == 0, promoted


def test_refused_change_keeps_its_exit_code_and_its_message(harness, run_into_closed_pipe):
    cluster = harness.cluster()
    result = run_into_closed_pipe("remove", cluster.name, cluster.members[0].name, "--json")
    assert result.returncode == 5, result
    assert "TooFewVoters" in result.stderr, result


@pytest.mark.parametrize(("options", "code"), [((), 5), (("--json",), 130)], ids=["error", "result"])
def test_gate_that_has_not_passed_does_not_exit_with_0(harness, run_into_closed_pipe, options, code):
    """An error keeps its code, unless the command has already failed to print its result."""
    cluster = harness.cluster()
    names = [member.name for member in cluster.members]
    result = run_into_closed_pipe("ok-to-stop", cluster.name, *names, *options, stderr=subprocess.STDOUT)
    assert result.returncode == code, result
