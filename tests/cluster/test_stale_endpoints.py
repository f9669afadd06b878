"""A change remembers where its cluster is: every endpoint of the clusters file may be gone meanwhile."""

from __future__ import annotations

from memberflow.local.processes import free_port
from support.harness.core import eventually


def test_a_held_join_ends_well_at_a_worker_that_knows_no_living_endpoint(harness):
    """The first worker found the voters; the next one reads a file whose only endpoint leads nowhere."""
    cluster = harness.cluster()
    join = cluster.join(cluster.new_member(), "--hold-before", "promote")
    join.start_member()
    eventually(lambda: harness.held(cluster.workflow_id(join.new)), "the join to be held")
    file = harness.clusters_file.read_text()
    harness.worker.kill()
    dead = f'endpoints = ["http://127.0.0.1:{free_port()}"]'
    harness.clusters_file.write_text(f"[clusters.{cluster.name}]\n{dead}\n")
    try:
        harness.worker.start()
        # 1: it was resumed by an earlier try, whose answer did not come in time.
        eventually(lambda: harness.run("resume", cluster.name, join.new.name).code in (0, 1), "the worker to resume it")
        end = join.wait(120)
    finally:
        harness.clusters_file.write_text(file)
    assert (end.code, end.json["outcome"]) == (0, "promoted"), end
