"""If the new member does not start, the change reports a diagnosis, both while it waits and when it times out."""

from __future__ import annotations

import shutil

from support.harness.core import eventually


def test_start_timeout_rolls_back_with_diagnosis(harness):
    """The wait message and the failure reason both include the peer URL probe and the leader's view."""
    cluster = harness.cluster()
    cluster.policy = {"start_timeout": "8s"}
    join = cluster.join(cluster.new_member())
    workflow_id = cluster.workflow_id(join.new)
    diagnosis = f"({join.new.peer_url}: connection refused), and the leader gets no response from it"
    eventually(lambda: diagnosis in harness.waiting_for(workflow_id), "the diagnosis in the wait message")
    result = join.wait()
    assert (result.code, result.json["outcome"]) == (1, "rolled-back"), result
    assert "did not start within start_timeout (8s)" in result.json["reason"]
    assert diagnosis in result.json["reason"]


def test_watch_exits_when_new_member_formed_its_own_cluster(harness):
    """`watch` prints the remedy and exits, because the change needs an operator."""
    cluster = harness.cluster()
    join = cluster.join(cluster.new_member())
    member_env = join.member_env()
    standalone = {"ETCD_INITIAL_CLUSTER": f"{join.new.name}={join.new.peer_url}", "ETCD_INITIAL_CLUSTER_STATE": "new"}
    join.new.start({**member_env, **standalone})
    watch = harness.run("watch", cluster.name, join.new.name)
    assert watch.code == 4, watch
    assert "empty its data directory and restart it with" in watch.stderr.lower(), watch
    assert f"`memberflow env {cluster.name} {join.new.name}`" in watch.stderr, watch
    join.new.kill()
    shutil.rmtree(join.new.directory / "data")
    join.new.start(member_env)
    assert join.wait().json["outcome"] == "promoted"
