"""Clock skew on the CLI's and the worker's machines, as on a first boot before NTP has synchronized."""

from __future__ import annotations

import re
import time
from pathlib import Path

import pytest

from support.harness.clock_skew import skewed_clock_env
from support.harness.core import CommandResult, eventually
from support.harness.mount_namespace import unshare_mount
from support.harness.relay import Fault
from support.harness.worker_process import WorkerProcess


@pytest.fixture
def skewed_worker(harness):
    """Replace the shared worker with one whose clock is 20 minutes ahead of Temporal's."""
    harness.worker.stop()
    worker = WorkerProcess(harness.directory, harness.server.address, harness.clusters_file, skewed_clock_env("+20m"))
    worker.start()
    eventually(lambda: "worker started" in worker.log_text(), "the worker to start")
    yield worker
    worker.stop()
    harness.worker.start()


def test_join_tolerates_clock_skew_and_doctor_reports_it(harness, skewed_worker):
    """The CLI does not mistake the worker for dead, a lost response is reconciled, and `doctor` reports both clocks."""
    cluster = harness.cluster()
    new = cluster.new_member()
    env = {**harness.env, **skewed_clock_env("+75s")}

    def run(*args: str) -> CommandResult:
        return harness.command(*args, "--json", env=env, interpreter=True).wait()

    cluster.inject(Fault("MemberAdd", "lose"))
    added = run("join", cluster.name, new.name, "--peer-url", new.peer_url, "--until", "added")
    assert added.code == 0, added
    assert added.json["outcome"] == "added", added
    assert "no worker" not in added.stderr, added
    checks = str(run("doctor").json["checks"])
    assert "the clock on this machine is 75s ahead of the Temporal server" in checks
    assert re.search(r"the clock on a worker is 120\ds ahead of the Temporal server", checks)
    cancelled = run("cancel", cluster.name, new.name)
    assert cancelled.code == 0, cancelled
    assert len(cluster.member_list()) == 3, cancelled


def test_sole_voter_gets_a_member_whose_process_appears_to_start_in_the_future(harness, tmp_path):
    """In some LXC containers, `/proc/stat` has the container's boot time, but a process's start is the host's."""
    stat, program = tmp_path / "stat", tmp_path / "etcd"
    stat.write_text(re.sub(r"btime \d+", f"btime {int(time.time()) + 3 * 86400}", Path("/proc/stat").read_text()))
    script = f'mount --bind {stat} /proc/stat && exec {harness.binary} "$@"'
    program.write_text(f"#!/bin/sh\nexec {' '.join(unshare_mount())} sh -c '{script}' sh \"$@\"\n")
    program.chmod(0o755)
    cluster = harness.cluster(1, stable=False)
    cluster.single_use = True
    join = cluster.join(cluster.new_member(binary=program))
    join.start_member()
    assert join.wait(30).json["outcome"] == "promoted"
