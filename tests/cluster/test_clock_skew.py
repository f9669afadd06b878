"""Machines whose clocks are wrong, as on a first boot before NTP: the command's, and the worker's."""

from __future__ import annotations

import re

import pytest

from support.harness.clock_skew import skewed_clock_env
from support.harness.core import CommandResult, eventually
from support.harness.relay import Fault
from support.harness.worker_process import WorkerProcess


@pytest.fixture
def late_worker(harness):
    """The only worker. Its clock is 20 minutes ahead of Temporal's."""
    harness.worker.stop()
    worker = WorkerProcess(harness.directory, harness.server.address, harness.clusters_file, skewed_clock_env("+20m"))
    worker.start()
    eventually(lambda: "worker started" in worker.log_text(), "the worker")
    yield worker
    worker.stop()
    harness.worker.start()


def test_clocks_that_are_ahead(harness, late_worker):
    """No side takes the other for dead, a call without an answer is settled, and `doctor` names both clocks."""
    cluster = harness.cluster()
    new = cluster.new_member()
    env = {**harness.env, **skewed_clock_env("+75s")}

    def run(*args: str) -> CommandResult:
        return harness.command(*args, "--json", env=env, interpreter=True).wait()

    cluster.inject(Fault("MemberAdd", "lose"))
    added = run("join", cluster.name, new.name, "--peer-url", new.peer_url, "--until", "added")
    assert (added.code, added.json["outcome"], "no worker" in added.stderr) == (0, "added", False), added
    told = str(run("doctor").json["checks"])
    assert "the clock of this machine is 75 s ahead of Temporal's" in told
    assert re.search(r"the clock of a worker is 120\d s ahead of Temporal's", told)
    cancelled = run("cancel", cluster.name, new.name)
    assert (cancelled.code, len(cluster.member_list())) == (0, 3), cancelled
