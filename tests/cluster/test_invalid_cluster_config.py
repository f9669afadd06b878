"""An invalid table in the clusters file does not affect other clusters, and never fails a running change."""

from __future__ import annotations

from contextlib import contextmanager

from support.checks.postconditions import Baseline
from support.harness.core import Cluster, Harness, eventually


@contextmanager
def invalid_config(cluster: Cluster):
    """Add an unknown key to the cluster's table for the duration of the block."""
    cluster.access["oops"] = "1"
    cluster.harness.write_clusters_file()
    try:
        yield
    finally:
        del cluster.access["oops"]
        cluster.harness.write_clusters_file()


def restart_worker(harness: Harness) -> None:
    """Restart the worker, so that it forgets the last valid configuration."""
    harness.worker.stop()
    harness.worker.start()


def test_running_join_uses_last_valid_config(harness):
    """`doctor` reports the error, and the join continues with the last valid configuration."""
    cluster = harness.cluster()
    before = Baseline(cluster)
    join = cluster.join(cluster.new_member())
    join.member_env()
    with invalid_config(cluster):
        eventually(lambda: "oops: unknown key" in harness.run("doctor").stdout, "doctor to report the error")
        join.start_member()
        result = join.wait()
    assert result.code == 0, result
    assert result.json["outcome"] == "promoted", result
    before.assert_joined(join.new)


def test_status_reports_a_rejected_edit_once(harness):
    cluster = harness.cluster()
    assert "oops" not in harness.run("status", cluster.name).stdout
    with invalid_config(cluster):
        status = harness.run("status", cluster.name)
        doctor = harness.run("doctor")
    assert status.code == 0, status
    assert status.stdout.count("oops: unknown key") == 1, status
    assert doctor.stdout.count("oops: unknown key") == 1, doctor


def test_failing_status_reports_the_rejected_edit_that_would_have_fixed_it(harness):
    cluster = harness.cluster()
    cluster.access["cluster_id"] = "bad"
    harness.write_clusters_file()
    assert harness.run("status", cluster.name).code == 1
    del cluster.access["cluster_id"]
    with invalid_config(cluster):
        status = harness.run("status", cluster.name)
    assert status.code == 1, status
    assert "oops: unknown key" in status.stderr


def test_restarted_worker_ignores_invalid_config_of_another_cluster(harness):
    """Both the running join and the next change succeed for the cluster whose table is valid."""
    cluster, other = harness.cluster(), harness.cluster()
    before = Baseline(cluster)
    join = cluster.join(cluster.new_member())
    join.member_env()
    with invalid_config(other):
        restart_worker(harness)
        join.start_member()
        result = join.wait()
        assert result.code == 0, result
        assert result.json["outcome"] == "promoted", result
        before.assert_joined(join.new)
        assert cluster.remove(join.new.name).wait().json["outcome"] == "removed"
        assert "oops: unknown key" in harness.run("doctor").stdout


def test_join_waits_for_valid_config_after_worker_restart(harness):
    """The restarted worker has no last valid configuration, so the join waits until the table is fixed."""
    cluster, _valid = harness.cluster(), harness.cluster()  # a worker needs at least one valid table to start
    before = Baseline(cluster)
    join = cluster.join(cluster.new_member())
    join.member_env()
    workflow_id = cluster.workflow_id(join.new)
    with invalid_config(cluster):
        restart_worker(harness)
        join.start_member()
        eventually(lambda: "oops: unknown key" in join.command.stderr_so_far(), "the join to report the error")
        assert harness.status(workflow_id) == "WORKFLOW_EXECUTION_STATUS_RUNNING"
    result = join.wait()
    assert result.code == 0, result
    assert result.json["outcome"] == "promoted", result
    assert cluster.counts() == (1, 1, 0)
    before.assert_joined(join.new)
