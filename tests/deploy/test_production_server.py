"""
Runs the guarantee tests against a production Temporal server, set up as described in docs/deploy.md.

Where a guarantee test kills Temporal during a change, only one of the two servers is killed here.
"""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from production_temporal import BUILD_TIMEOUT, ProductionTemporal

from guarantees.test_guarantees import *  # noqa: F403
from memberflow.client.connect import connect, recent_pollers
from memberflow.client.errors import UNAVAILABLE
from memberflow.settings import Settings
from support.harness.core import Harness, dead_follower, eventually

pytestmark = pytest.mark.timeout(BUILD_TIMEOUT)


@pytest.fixture(scope="module")
def production_temporal(tmp_path_factory):
    """Run the documented production deployment of Temporal."""
    server = ProductionTemporal(tmp_path_factory.mktemp("temporal"))
    try:
        server.start()
        yield server
    finally:
        server.stop()


@pytest.fixture(scope="module")
def shared_harness(tmp_path_factory, etcd_binary, production_temporal):
    """Override the shared harness with one that uses the production server."""
    harness = Harness(tmp_path_factory.mktemp("harness"), etcd_binary, production_temporal)
    harness.write_clusters_file()
    harness.worker = harness.start_extra_worker()
    eventually(lambda: "worker started" in harness.worker.log_text(), "the worker to start")
    yield harness
    harness.close()


def test_documented_setup_passes_doctor(harness):
    cluster = harness.cluster()
    result = harness.run("doctor", "--json")
    levels = {check["check"]: check["level"] for check in result.json["checks"]}
    assert result.code == 0, result
    assert levels["workers"] == "ok", result
    assert levels[f"cluster {cluster.name}"] == "ok", result


def test_dead_member_replaced_by_id_while_visibility_is_down(harness, production_temporal):
    """A replacement by name waits, and suggests the equivalent command with the member ID, which succeeds."""
    cluster = harness.cluster(fresh=True)
    dead, new = dead_follower(cluster), cluster.new_member()
    dead_id = cluster.id_of(dead)
    with production_temporal.without_visibility():
        by_name = cluster.replace(dead.name, new).command
        options = f"--peer-url {new.peer_url} --env-file {harness.directory / cluster.name / new.name}.env --json"
        command = f"`memberflow replace {cluster.name} {dead_id} {new.name} {options}`"
        eventually(lambda: command in by_name.stderr_so_far(), "the suggested command")
        assert harness.run("cancel", cluster.name, new.name).code == 0
        by_name.wait()
        replacement = cluster.replace(dead_id, new)
        replacement.start_member()
        result = replacement.wait()
        doctor = harness.run("doctor", "--json")
    assert result.code == 0, result
    assert result.json["outcome"] == "replaced", result
    failed = [check["check"] for check in doctor.json["checks"] if check["level"] == "fail"]
    assert doctor.code == 3, doctor
    assert failed == ["visibility"], doctor


def test_command_reports_temporal_database_outage(harness, production_temporal):
    """The error says whom to contact and whether the change may have started, with no SDK log lines in between."""
    join = ("join", "prod", "etcd-4", "--peer-url", "http://127.0.0.1:9")
    with production_temporal.without_database():
        commands = [harness.command(*join, *options) for options in (("--dry-run",), ("--no-wait",))]
        results = [command.wait() for command in commands]
    eventually(lambda: harness.run("doctor").code != UNAVAILABLE, "Temporal to recover")
    for result in results:
        progress, error, hint = result.stderr.splitlines()
        is_in_doubt = progress.startswith("Submitting")
        note = "Temporal may have received the request" if is_in_doubt else "Nothing was started"
        assert result.code == 3, result
        assert f"Temporal at {production_temporal.address} is reachable, but its database is unavailable" in error
        assert hint.startswith(f"Next: contact your Temporal administrator. {note}"), result


async def test_poller_lookups_survive_server_failure(production_temporal):
    """Each task queue is owned by one server. The survivor takes over the dead server's queues after a few seconds."""
    client = await connect(Settings("", Path(), {"target_host": production_temporal.address, "namespace": "default"}))
    queues = [f"queue-{number}" for number in range(8)]
    production_temporal.kill()
    assert await asyncio.gather(*(recent_pollers(client, queue) for queue in queues)) == [{}] * len(queues)
    production_temporal.start_process()
