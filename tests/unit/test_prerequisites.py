"""A test that lacks a privilege is skipped with the remedy, and fails on CI. Stand-ins on PATH deny the privilege."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import contextmanager

import pytest

from support.faults.disks import held_syscalls
from support.harness import mount_namespace
from support.harness.hosts import Hosts

DENIED = "echo Operation not permitted >&2; exit 1"
RUN_PROGRAM = 'while [ "$1" != sh ]; do shift; done; exec "$@"'


@contextmanager
def ends_with(outcome, match):
    """Like `pytest.raises`, but an unexpected skip fails the test instead of skipping it."""
    with pytest.raises(BaseException, match=match) as caught:
        yield
    assert caught.type is outcome


@pytest.fixture
def stand_in(monkeypatch, tmp_path):
    """Yield a function that puts a shell script on PATH."""

    def install(name, script):
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)

    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    mount_namespace._probe.cache_clear()
    yield install
    mount_namespace._probe.cache_clear()


@pytest.fixture(params=["", "true"], ids=["skipped", "failed on CI"])
def outcome(request, monkeypatch):
    """Return the exception with which a test ends if it lacks a privilege."""
    monkeypatch.setenv("CI", request.param)
    return pytest.fail.Exception if request.param else pytest.skip.Exception  # noqa: TID251


@pytest.mark.parametrize("unshare", [DENIED, RUN_PROGRAM], ids=["namespace denied", "only the mount denied"])
def test_denied_mount_is_tried_once_and_names_the_remedy(stand_in, outcome, tmp_path, unshare):
    stand_in("unshare", f'echo "$1 $2" >>{tmp_path}/attempts; {unshare}')
    stand_in("mount", DENIED)
    for _ in range(2):
        with ends_with(outcome, match=r"not permitted.*apparmor_restrict_unprivileged_userns=0.*SYS_ADMIN"):
            Hosts(tmp_path)
    assert (tmp_path / "attempts").read_text().splitlines() == ["--mount sh", "--mount --map-root-user"]


def test_mount_falls_back_to_a_user_namespace(stand_in):
    stand_in("unshare", f'[ "$2" = --map-root-user ] || {{ {DENIED}; }}')
    assert mount_namespace.unshare_mount() == ("unshare", "--mount", "--map-root-user")


def test_strace_that_may_not_attach_names_the_remedy(stand_in, outcome):
    stand_in("strace", DENIED)
    with ends_with(outcome, match=r"not permitted.*ptrace_scope=0.*SYS_PTRACE"), held_syscalls(os.getpid(), "sync"):
        pass


def test_other_failure_of_strace_is_not_skipped(stand_in, outcome):
    stand_in("strace", "echo invalid system call >&2; exit 1")
    with ends_with(AssertionError, match="invalid system call"), held_syscalls(os.getpid(), "sync"):
        pass


def test_run_stops_with_one_message_if_temporary_files_cannot_be_executed(tmp_path):
    script = f'mount -t tmpfs -o noexec tmpfs {tmp_path} && exec "$@"'
    command = [*mount_namespace.unshare_mount(), "sh", "-c", script, "sh", sys.executable, "-m", "pytest"]
    env = {**os.environ, "TMPDIR": str(tmp_path)}
    result = subprocess.run(
        [*command, "--collect-only", __file__], env=env, capture_output=True, text=True, check=False
    )
    assert result.returncode == pytest.ExitCode.USAGE_ERROR, result
    [message] = result.stderr.strip().splitlines()
    assert "noexec" in message
    assert "TMPDIR=" in message
