"""Upgrades: changes under way when another version of the worker comes end well, with and without deployments."""

from __future__ import annotations

import pytest

from memberflow.settings import quiet_runtime
from support.harness.core import Harness, eventually
from support.harness.dev_server import DevServer
from support.harness.worker_process import WorkerProcess

DEPLOYMENT = "memberflow"


@pytest.fixture
async def own_lab(tmp_path_factory, etcd_binary):
    """A laboratory with a Temporal of its own: a current version concerns every worker of a task queue."""
    server = DevServer(tmp_path_factory.mktemp("temporal"))
    await server.start(quiet_runtime())
    harness = Harness(tmp_path_factory.mktemp("upgrade"), etcd_binary, server)
    harness.write_clusters_file()
    yield harness
    harness.clean_up()
    harness.close()
    await server.stop()


def worker(harness, build, *args):
    """A running worker of this build."""
    process = WorkerProcess(
        harness.directory, harness.server.address, harness.clusters_file, {"MEMBERFLOW_BUILD_ID": build}, *args
    )
    process.start()
    eventually(lambda: "worker started" in process.log_text(), f"worker {build}")
    return process


def make_current(harness, build):
    """As an operator does, once the version's workers have polled."""
    args = ("--deployment-name", DEPLOYMENT, "--build-id", build, "--yes")

    def is_current():
        try:
            harness.temporal("worker", "deployment", "set-current-version", *args)
        except AssertionError:  # not polled yet
            return False
        return True

    eventually(is_current, f"{build} to be current")


def build_of(harness, workflow_id):
    """The version under which a workflow ran last."""
    info = harness.describe(workflow_id)["workflowExecutionInfo"].get("versioningInfo", {})
    return info.get("deploymentVersion", {}).get("buildId", "")


def test_changes_under_way_end_under_their_version_and_new_ones_begin_under_the_next(own_lab):
    """A held join and one in line, under version A; B becomes current; all of them end well."""
    harness = own_lab
    old = worker(harness, "A", "--deployment", DEPLOYMENT)
    make_current(harness, "A")
    cluster = harness.cluster()
    held = cluster.join(cluster.new_member(), "--hold-before", "promote")
    held.start_member()
    held_id = cluster.workflow_id(held.new)
    eventually(lambda: harness.held(held_id), "the join to be held")
    in_line = cluster.join(cluster.new_member())
    in_line_id = cluster.workflow_id(in_line.new)
    eventually(lambda: "its turn behind" in harness.waiting_for(in_line_id), "the other to wait")

    harness.worker = worker(harness, "B", "--deployment", DEPLOYMENT)
    make_current(harness, "B")
    # The server spreads a new current version within seconds.
    eventually(lambda: harness.run("remove", cluster.name, "etcd-1", "--dry-run").code in (0, 5), "a plan under B")
    removal = cluster.remove("etcd-1", "--no-wait", "--force")
    assert removal.wait(60).code == 0
    removal_id = f"memberflow:{cluster.name}:remove:etcd-1"

    assert harness.run("resume", cluster.name, held.new.name).code == 0
    assert held.wait(120).json["outcome"] == "promoted"
    in_line.start_member()
    assert in_line.wait(120).json["outcome"] == "promoted"
    eventually(lambda: harness.status(removal_id) == "WORKFLOW_EXECUTION_STATUS_COMPLETED", "the removal", 60)
    assert [build_of(harness, i) for i in (held_id, in_line_id, removal_id)] == ["A", "A", "B"]
    old.stop()
    assert harness.run("status", cluster.name).code == 0


def test_an_upgrade_without_deployments_and_back(own_lab):
    """A held join goes on at the next version's worker, and one in line there and at the old version's again."""
    harness = own_lab
    old = worker(harness, "A")
    cluster = harness.cluster()
    held = cluster.join(cluster.new_member(), "--hold-before", "promote")
    held.start_member()
    eventually(lambda: harness.held(cluster.workflow_id(held.new)), "the join to be held")
    in_line = cluster.join(cluster.new_member())
    eventually(lambda: "its turn behind" in harness.waiting_for(cluster.workflow_id(in_line.new)), "the other to wait")

    new = worker(harness, "B")
    old.stop()
    assert harness.run("resume", cluster.name, held.new.name).code == 0
    assert held.wait(120).json["outcome"] == "promoted"
    in_line_id = cluster.workflow_id(in_line.new)
    eventually(lambda: "has not started" in harness.waiting_for(in_line_id), "the other to wait for its member")

    harness.worker = worker(harness, "A")
    new.stop()
    in_line.start_member()
    assert in_line.wait(120).json["outcome"] == "promoted"
