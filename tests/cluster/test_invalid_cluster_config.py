"""A broken table in the clusters file: no other cluster minds it, and a running change of its own waits."""

from __future__ import annotations

from contextlib import contextmanager

from support.checks.postconditions import Baseline
from support.harness.core import Cluster, Harness, eventually


@contextmanager
def broken(cluster: Cluster):
    """The table of the cluster has a key that does not exist."""
    cluster.access["oops"] = "1"
    cluster.harness.write_clusters_file()
    try:
        yield
    finally:
        del cluster.access["oops"]
        cluster.harness.write_clusters_file()


def start_anew(harness: Harness) -> None:
    """A worker without a memory of good tables."""
    harness.worker.stop()
    harness.worker.start()


def test_a_table_that_is_broken_meanwhile(harness):
    """`doctor` says what is wrong, and the running join goes on with the last good state."""
    cluster = harness.cluster()
    before = Baseline(cluster)
    join = cluster.join(cluster.new_member())
    join.member_env()
    with broken(cluster):
        eventually(lambda: "oops: unknown key" in harness.run("doctor").stdout, "doctor to say so")
        join.start_member()
        end = join.wait()
    assert (end.code, end.json["outcome"]) == (0, "promoted"), end
    before.assert_joined(join.new)


def test_a_worker_that_starts_beside_another_broken_table(harness):
    """The running join of a good table goes on, and so does the next change."""
    cluster, other = harness.cluster(), harness.cluster()
    before = Baseline(cluster)
    join = cluster.join(cluster.new_member())
    join.member_env()
    with broken(other):
        start_anew(harness)
        join.start_member()
        end = join.wait()
        assert (end.code, end.json["outcome"]) == (0, "promoted"), end
        before.assert_joined(join.new)
        assert cluster.remove(join.new.name).wait().json["outcome"] == "removed"
        assert "oops: unknown key" in harness.run("doctor").stdout


def test_a_worker_that_starts_with_the_own_table_broken(harness):
    """Nothing of its last good state is known any more, so the running join waits for the correction."""
    cluster, _good = harness.cluster(), harness.cluster()  # a worker without any good table does not start
    before = Baseline(cluster)
    join = cluster.join(cluster.new_member())
    join.member_env()
    workflow_id = cluster.workflow_id(join.new)
    with broken(cluster):
        start_anew(harness)
        join.start_member()
        eventually(lambda: "oops: unknown key" in join.command.stderr_so_far(), "the join to say so")
        assert harness.status(workflow_id) == "WORKFLOW_EXECUTION_STATUS_RUNNING"
    end = join.wait()
    assert (end.code, end.json["outcome"]) == (0, "promoted"), end
    assert cluster.counts() == (1, 1, 0)
    before.assert_joined(join.new)
