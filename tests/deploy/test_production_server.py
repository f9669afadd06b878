"""
Each promise on Temporal's production server, which the page sets up.

Where the promises' tests kill Temporal in the middle of a change, one of its two servers dies here.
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
def engine(tmp_path_factory):
    """The server of the page."""
    made = ProductionTemporal(tmp_path_factory.mktemp("engine"))
    try:
        made.start()
        yield made
    finally:
        made.stop()


@pytest.fixture(scope="module")
def shared_harness(tmp_path_factory, etcd_binary, engine):
    """As for the other tests, but with this server."""
    harness = Harness(tmp_path_factory.mktemp("harness"), etcd_binary, engine)
    harness.write_clusters_file()
    harness.worker = harness.start_extra_worker()
    eventually(lambda: "worker started" in harness.worker.log_text(), "the worker")
    yield harness
    harness.close()


def test_the_page_leads_to_a_worker_that_answers(harness):
    cluster = harness.cluster()
    end = harness.run("doctor", "--json")
    levels = {row["check"]: row["level"] for row in end.json["checks"]}
    assert (end.code, levels["workers"], levels[f"cluster {cluster.name}"]) == (0, "ok", "ok"), end


def test_a_dead_member_is_replaced_while_temporal_lists_nothing(harness, engine):
    """By its name the change waits, and tells the command that works: the one with its ID."""
    cluster = harness.cluster(fresh=True)
    dead, new = dead_follower(cluster), cluster.new_member()
    gone = cluster.id_of(dead)
    with engine.without_visibility():
        by_name = cluster.replace(dead.name, new).command
        command = f"`memberflow replace {cluster.name} {gone} {new.name} --peer-url {new.peer_url}`"
        eventually(lambda: command in by_name.stderr_so_far(), "the command")
        assert harness.run("cancel", cluster.name, new.name).code == 0
        by_name.wait()
        replacement = cluster.replace(gone, new)
        replacement.start_member()
        end = replacement.wait()
        doctor = harness.run("doctor", "--json")
    assert (end.code, end.json["outcome"]) == (0, "replaced"), end
    failed = [row["check"] for row in doctor.json["checks"] if row["level"] == "fail"]
    assert (doctor.code, failed) == (3, ["list of changes"]), doctor


def test_a_command_says_that_the_database_is_away(harness, engine):
    """Whom to ask, and whether its change has begun. Nothing of the SDK stands between its lines."""
    join = ("join", "prod", "etcd-4", "--peer-url", "http://127.0.0.1:9")
    with engine.without_database():
        asked = [harness.command(*join, *more) for more in (("--dry-run",), ("--no-wait",))]
        ends = [command.wait() for command in asked]
    eventually(lambda: harness.run("doctor").code != UNAVAILABLE, "Temporal to recover")
    for end in ends:
        doing, what, hint = end.stderr.splitlines()
        begun = "The request may have arrived" if doing.startswith("starting") else "This command has begun nothing"
        assert (end.code, f"Temporal at {engine.address} answers, but its database does not" in what) == (3, True), end
        assert hint.startswith(f"Next: ask who runs Temporal. {begun}"), end


async def test_questions_are_asked_again_while_a_server_dies(engine):
    """Each queue belongs to one server. The other one takes over those of the dead one after some seconds."""
    client = await connect(Settings("", Path(), {"target_host": engine.address, "namespace": "default"}))
    queues = [f"queue-{number}" for number in range(8)]
    engine.kill()
    assert await asyncio.gather(*(recent_pollers(client, queue) for queue in queues)) == [{}] * len(queues)
    engine.start_process()
