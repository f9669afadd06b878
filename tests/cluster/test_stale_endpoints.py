"""A change remembers the voters' client URLs, so it survives the loss of every configured endpoint."""

from __future__ import annotations

from memberflow.local.processes import free_port
from support.harness.core import eventually


def test_join_finishes_on_worker_with_only_stale_endpoints(harness):
    """The first worker discovers the voters. The next one reads a clusters file whose only endpoint is dead."""
    cluster = harness.cluster()
    join = cluster.join(cluster.new_member(), "--hold-before", "promote")
    join.start_member()
    eventually(lambda: harness.held(cluster.workflow_id(join.new)), "the join to wait for approval")
    original_config = harness.clusters_file.read_text()
    harness.worker.kill()
    stale_endpoints = f'endpoints = ["http://127.0.0.1:{free_port()}"]'
    harness.clusters_file.write_text(f"[clusters.{cluster.name}]\n{stale_endpoints}\n")
    try:
        harness.worker.start()
        # Exit code 1 means that an earlier attempt resumed the join, but its response timed out.
        eventually(lambda: harness.run("resume", cluster.name, join.new.name).code in (0, 1), "the worker to resume it")
        result = join.wait(120)
    finally:
        harness.clusters_file.write_text(original_config)
    assert (result.code, result.json["outcome"]) == (0, "promoted"), result
