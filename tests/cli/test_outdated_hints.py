"""The hint of a past failure must not advise wiping a member that has joined since."""

from __future__ import annotations

import shlex
import shutil
import time
from contextlib import closing

import grpc
import pytest
from rejecting_proxy import rejecting_proxy

from memberflow.etcd.stubs import rpc_pb2
from memberflow.membership.reasons.failures import Failure
from support.faults.join_faults import promote_manually
from support.harness.core import Cluster, CommandResult, LocalMember, eventually
from support.harness.running_apply import Apply


def request(cluster: Cluster, method: str, **fields: object) -> None:
    """Send a membership request as kubeadm does: without memberflow, and until etcd accepts it."""

    def is_accepted() -> bool:
        with closing(cluster.client(cluster.leader())) as client:
            try:
                getattr(client.clusterstub, method)(getattr(rpc_pb2, f"{method}Request")(**fields), timeout=5)
            except grpc.RpcError:
                return False
        return True

    eventually(is_accepted, method)


def start_and_promote(cluster: Cluster, learner: LocalMember) -> None:
    members = [f"{entry.name or learner.name}={entry.peerURLs[0]}" for entry in cluster.member_list()]
    shutil.rmtree(learner.directory / "data", ignore_errors=True)
    learner.start(
        {
            "ETCD_INITIAL_CLUSTER": ",".join(members),
            "ETCD_INITIAL_CLUSTER_STATE": "existing",
            "ETCD_INITIAL_ADVERTISE_PEER_URLS": learner.peer_url,
        }
    )
    promote_manually(cluster, learner)


def add_learner(cluster: Cluster, member: LocalMember) -> None:
    request(cluster, "MemberAdd", peerURLs=[member.peer_url], isLearner=True)


def assert_only_hint_differs(result: CommandResult, original: CommandResult) -> None:
    assert result.code == original.code, result
    assert {**result.json, "hint": ""} == {**original.json, "hint": ""}


def assert_hint_is_conditional(result: CommandResult, original: CommandResult, member: str) -> None:
    condition = f"if {member} has joined since, leave its data alone. Otherwise, "
    assert result.json["hint"] == condition + original.json["hint"], result


@pytest.mark.parametrize("outcome", ["failed", "refused"])
def test_watch_spares_the_voter_that_joined_after_a_learner_was_removed(harness, outcome):
    """A join that has only adopted its learner ends as refused. In a cluster of two, the old hint costs the quorum."""
    cluster = harness.cluster(1)
    new = cluster.new_member()
    watch = ("watch", cluster.name, new.name)
    if outcome == "refused":
        add_learner(cluster, new)
    join = cluster.join(new)
    join.member_env()
    request(cluster, "MemberRemove", ID=int(cluster.id_of(new), 16))
    original = join.wait()
    assert original.json["outcome"] == outcome, original
    assert original.json["failure"] == Failure.REMOVED_BY_OTHERS, original
    assert harness.run(*watch, "--json").json == original.json

    add_learner(cluster, new)
    assert harness.run(*watch, "--json").json == original.json, "the learner has not started"

    start_and_promote(cluster, new)
    result = harness.run(*watch, "--json")
    assert_only_hint_differs(result, original)
    assert result.json["hint"] == (
        f"{new.name} ({cluster.id_of(new)}) has joined since, so leave its data alone. "
        "Run the change again if it is still wanted"
    )
    assert "data directory" not in harness.run(*watch).stderr
    assert_hint_is_conditional(harness.run("cancel", cluster.name, new.name, "--json"), original, new.name)

    new.kill()
    without_quorum = harness.run(*watch, "--json")
    assert_only_hint_differs(without_quorum, original)
    assert_hint_is_conditional(without_quorum, original, new.name)


def test_join_and_watch_spare_the_voter_that_joined_while_the_change_was_held(harness):
    """A change that waits for approval does not check the cluster, so it finds the later member only afterward."""
    cluster = harness.cluster(1)
    join = cluster.join(new := cluster.new_member(), "--hold-before", "promote")
    join.start_member()
    eventually(lambda: harness.held(cluster.workflow_id(new)), "the hold")
    request(cluster, "MemberRemove", ID=int(cluster.id_of(new), 16))
    new.stop()
    add_learner(cluster, new)
    start_and_promote(cluster, new)
    watching = harness.command("watch", cluster.name, new.name, "--json")
    eventually(lambda: "approval" in watching.stderr_so_far(), "the change to be shown")
    assert harness.run("resume", cluster.name, new.name).code == 0
    for result in (join.wait(), watching.wait()):
        assert result.json["failure"] == Failure.REMOVED_BY_OTHERS, result
        assert "has joined since, so leave its data alone" in result.json["hint"], result


def test_watch_keeps_the_command_of_a_replacement_that_timed_out(harness):
    """The later member has another name, and spells the peer URL differently. The command finishes the replacement."""
    cluster = harness.cluster(fresh=True)
    cluster.single_use = True
    cluster.policy = {"start_timeout": "2s"}
    old, new = cluster.members[2], cluster.new_member("cp-4")
    new.peer = f"http://localhost:{new.peer_port}"
    old_id = cluster.id_of(old)
    original = cluster.replace(old.name, new).wait()
    assert original.json["failure"] == Failure.START_TIMEOUT, original

    new.name = "node-4"
    new.peer = ""
    add_learner(cluster, new)
    start_and_promote(cluster, new)
    hint = harness.run("watch", cluster.name, "cp-4", "--json").json["hint"]
    advice, command, _ = hint.split("`")
    assert advice.startswith(f"node-4 ({cluster.id_of(new)}) has joined since"), hint
    assert f"memberflow replace {cluster.name} " in command
    assert "--env-file" in command

    new.stop()
    new.name = "cp-4"  # a replacement adopts only a member with the requested name
    cluster.revive(new)
    assert harness.run(*shlex.split(command)[1:]).code == 0
    assert old_id not in cluster.roles()
    assert len(cluster.roles()) == 3


def test_hint_is_conditional_if_watch_cannot_check_the_cluster(harness, dedicated):
    dedicated.write(dedicated.cluster, more=f'[clusters.{dedicated.cluster}.policy]\nstart_timeout = "2s"')
    new = dedicated.real.new_member()
    assert dedicated.run("join", dedicated.cluster, new.name, "--peer-url", new.peer_url).code == 1
    watch = ("watch", dedicated.cluster, new.name, "--json")
    original = dedicated.run(*watch)
    advice = f"if {new.name} was started, back up and delete its data directory"
    assert original.json["hint"].startswith(advice), original

    with rejecting_proxy(dedicated.address, StartWorkflowExecution=grpc.StatusCode.PERMISSION_DENIED) as (address, _):
        results = [harness.run(*watch, env={**dedicated.env, "TEMPORAL_ADDRESS": address})]

    dedicated.real = harness.cluster(1, stable=False)
    dedicated.write(dedicated.cluster)
    results.append(dedicated.run(*watch))  # the endpoints lead to another cluster

    dedicated.kill()
    for options, limit in ((("--timeout", "1s"), 8), ((), 20)):
        started_at = time.monotonic()
        results.append(dedicated.run(*watch, *options))
        assert time.monotonic() - started_at < limit

    for result in results:
        assert_only_hint_differs(result, original)
        assert_hint_is_conditional(result, original, new.name)


def test_hint_of_a_finished_apply_is_conditional(harness, tmp_path):
    cluster = harness.cluster()
    apply = Apply(cluster, tmp_path, [new := cluster.new_member()])
    eventually(apply.path(new).exists, "the member env")
    original = harness.run("cancel", cluster.name, "--json")
    assert "has joined since" not in original.json["hint"], original
    for command in ("watch", "cancel"):
        result = harness.run(command, cluster.name, "--operation", "apply", "--json")
        assert_hint_is_conditional(result, original, "the new member")
