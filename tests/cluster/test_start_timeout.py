"""A member that is never started: the change says what was seen of it, while it waits and when it gives up."""

from __future__ import annotations

import shutil

from support.harness.core import eventually


def test_a_member_that_never_starts(harness):
    """Its waiting text and its end have the answer at the peer URL and the leader's view."""
    cluster = harness.cluster()
    cluster.policy = {"start_timeout": "8s"}
    join = cluster.join(cluster.new_member())
    workflow_id = cluster.workflow_id(join.new)
    evidence = f"{join.new.peer_url}: connection refused, and the leader gets no answer from it"
    eventually(lambda: evidence in harness.waiting_for(workflow_id), "the reason in the waiting text")
    end = join.wait()
    assert (end.code, end.json["outcome"]) == (1, "rolled-back"), end
    assert "did not start within start_timeout (8s)" in end.json["reason"]
    assert evidence in end.json["reason"]


def test_a_member_that_was_started_too_early(harness):
    """It is a cluster of its own. `watch` names the way out, and ends, since only a person can help."""
    cluster = harness.cluster()
    join = cluster.join(cluster.new_member())
    values = join.member_env()
    alone = {"ETCD_INITIAL_CLUSTER": f"{join.new.name}={join.new.peer_url}", "ETCD_INITIAL_CLUSTER_STATE": "new"}
    join.new.start({**values, **alone})
    watch = harness.run("watch", cluster.name, join.new.name)
    assert (watch.code, "empty its data directory, and start it with the values of" in watch.stderr) == (4, True), watch
    join.new.kill()
    shutil.rmtree(join.new.directory / "data")
    join.new.start(values)
    assert join.wait().json["outcome"] == "promoted"
