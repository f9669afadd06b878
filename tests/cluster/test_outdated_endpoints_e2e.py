"""Endpoints that are slow, gone, or lead to another cluster, on a worker that has not seen the cluster yet."""

from __future__ import annotations

import pytest

from memberflow.local.processes import free_port
from memberflow.membership.reasons.codes import Code
from support.faults.latency import Latency
from support.harness.auth import PASSWORD, credentials, enable_auth
from support.harness.core import eventually, follower
from support.harness.relay import Fault, Relay


def far_away(cluster, member) -> str:
    """Return an endpoint at which the member is as far away as memberflow supports, or nearly."""
    proxy = Latency(member.client_port)
    proxy.round_trip, cluster.single_use = 0.3, True
    cluster.cleanups += [proxy.close, member.kill]
    return f"http://127.0.0.1:{proxy.port}"


@pytest.mark.parametrize("listed", [2, 1], ids=["both others are listed", "one other is listed"])
def test_member_with_force_new_cluster_does_not_speak_for_a_distant_majority(harness, listed):
    """It has the cluster's ID, lists only itself, and responds first."""
    cluster = harness.cluster(fresh=True, stable=False)
    cluster.access["cluster_id"] = harness.run("status", cluster.name, "--json").json["status"]["cluster_id"]
    lone = follower(cluster)
    majority = [member for member in cluster.members if member is not lone]
    lone.kill()
    lone.peer_port, lone.flags = free_port(), ("--force-new-cluster",)  # the others still dial its old port
    cluster.revive(lone)
    endpoints = [lone.advertised, *(far_away(cluster, member) for member in majority[:listed])]

    def run_on_new_worker(command, *args):
        """A changed entry gets a new client, which has not seen the cluster."""
        cluster.endpoints_override = [*endpoints, f"http://127.0.0.1:{free_port()}"]
        harness.write_clusters_file()
        return harness.run(command, cluster.name, *args, "--json")

    for command, *options in (("retire", "--timeout", "0s"), ("remove", "--ignore-missing", "--timeout", "20s")):
        result = run_on_new_worker(command, majority[0].name, *options)
        assert result.code in (4, 5), result
    plan = run_on_new_worker("join", "new", "--peer-url", "http://127.0.0.1:9", "--dry-run").json
    assert plan["verdict"] == "wait"
    assert Code.MEMBER_LISTS_DIFFER in [check["code"] for check in plan["checks"]]
    warnings = run_on_new_worker("status").json["warnings"]
    assert not [w for w in warnings if "--refresh" in w["hint"]], "that would keep only one side's endpoints"
    assert len(cluster.member_list(lone)) == 1
    assert len(cluster.member_list(majority[0])) == 3
    assert cluster.changes() == []


def test_slow_second_endpoint_of_a_member_is_not_called_outdated(harness):
    """It has failed during the first check, so the status check of a change would no longer wait for it."""
    cluster = harness.cluster(1, stable=False)
    alias = Relay(free_port(), cluster.members[0].client_port)
    alias.start()
    cluster.cleanups.append(alias.stop)
    cluster.extra_endpoints = [f"http://127.0.0.1:{alias.port}"]
    harness.write_clusters_file()

    def is_called_outdated(fault: Fault) -> bool:
        alias.faults[:] = [fault]
        warnings = harness.run("status", cluster.name, "--json").json["warnings"]
        return any(cluster.extra_endpoints[0] in warning["message"] for warning in warnings)

    assert is_called_outdated(Fault("Status", "refuse", times=None))
    assert not is_called_outdated(Fault("Status", "delay", times=None, seconds=1))


def test_new_worker_with_cluster_id_finds_its_cluster_behind_an_endpoint_of_another(harness, tmp_path):
    """Both clusters have the same root password."""
    cluster, other = harness.cluster(fresh=True), harness.cluster(1, stable=False)
    cluster_id = harness.run("status", cluster.name, "--json").json["status"]["cluster_id"]
    for each in (cluster, other):
        enable_auth(each)
    harness.in_use.remove(other)  # so that the clusters file does not list its endpoint under two names
    cluster.cleanups.append(other.stop)
    new = cluster.new_member()
    cluster.access = {**credentials(tmp_path, "root", PASSWORD), "cluster_id": cluster_id}
    cluster.endpoints_override = [*other.endpoints(), *cluster.endpoints(), new.advertised]
    harness.write_clusters_file()
    result = harness.run("status", cluster.name, "--json")
    assert result.code == 0, result
    assert result.json.get("status", {}).get("cluster_id") == cluster_id, result
    assert [w["code"] for w in result.json["warnings"] if other.endpoints()[0] in w["message"]] == ["EndpointsOutdated"]
    join = cluster.join(new)
    join.start_member()
    assert join.wait().code == 0
    assert cluster.counts() == (1, 1, 0)
    assert other.changes() == []


def test_join_finishes_on_worker_with_only_outdated_endpoints(harness):
    """The first worker discovers the voters. The next one reads a clusters file whose only endpoint is dead."""
    cluster = harness.cluster()
    join = cluster.join(cluster.new_member(), "--hold-before", "promote")
    join.start_member()
    eventually(lambda: harness.held(cluster.workflow_id(join.new)), "the join to wait for approval")
    original_config = harness.clusters_file.read_text()
    harness.worker.kill()
    outdated_endpoints = f'endpoints = ["http://127.0.0.1:{free_port()}"]'
    harness.clusters_file.write_text(f"[clusters.{cluster.name}]\n{outdated_endpoints}\n")
    try:
        harness.worker.start()
        # Exit code 1 means that an earlier attempt resumed the join, but its response timed out.
        eventually(lambda: harness.run("resume", cluster.name, join.new.name).code in (0, 1), "the worker to resume it")
        result = join.wait(120)
    finally:
        harness.clusters_file.write_text(original_config)
    assert result.code == 0, result
    assert result.json["outcome"] == "promoted", result
