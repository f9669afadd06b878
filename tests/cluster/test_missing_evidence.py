"""A member that the worker cannot see is not down, and a check that could not run has not passed."""

from __future__ import annotations

from contextlib import closing
from itertools import cycle
from threading import Timer

import grpc
import pytest

from memberflow.etcd.client import EtcdClient
from memberflow.etcd.stubs import rpc_pb2
from memberflow.local.processes import free_port
from memberflow.membership.etcd import ConnectionConfig
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.failures import Failure
from support.checks.member_states import assert_refused, states, states_in, status_json
from support.faults.slow_link import SNAPSHOT_FLAGS, catching_up
from support.harness.core import eventually, follower
from support.harness.relay import Fault, Relay


def add_learner(cluster, member) -> None:
    with closing(cluster.client(cluster.leader())) as client:
        client.clusterstub.MemberAdd(rpc_pb2.MemberAddRequest(peerURLs=[member.peer_url], isLearner=True), timeout=5)


def test_change_that_starts_under_frozen_leader_gets_the_dry_runs_refusal(harness):
    """The leader stays in office, and its relay drops the `Status` requests that it would otherwise serve late."""
    cluster = harness.cluster(5, flags=("--election-timeout=10000",))
    add_learner(cluster, cluster.new_member())
    leader, old, new = cluster.leader(), follower(cluster), cluster.new_member()
    options = ("--order", "remove-first")
    assert_refused(cluster.replace(old.name, new, *options, "--dry-run").wait(), Failure.SUCCESSOR_BLOCKED)
    cluster.relays[leader.name].inject(Fault("Status", "delay", times=2, seconds=7))
    leader.freeze()
    Timer(7, leader.thaw).start()
    replacement = cluster.replace(old.name, new, *options)
    eventually(lambda: cluster.changes() or not replacement.command.is_running(), "a verdict", 90)
    assert cluster.changes() == []
    assert_refused(replacement.wait(), Failure.SUCCESSOR_BLOCKED)


@pytest.mark.parametrize("source", ["log", "snapshot"])
def test_voter_that_catches_up_over_slow_link_is_neither_down_nor_counted(harness, source):
    cluster = harness.cluster(hosts=True, flags=SNAPSHOT_FLAGS if source == "snapshot" else (), stable=False)
    slow = follower(cluster)
    with catching_up(cluster, slow):
        for _ in range(2):
            status = status_json(harness, cluster)
            assert states_in(status)[slow.name] == "unknown"
            assert status["failure_tolerance"] == 0
        replacement = cluster.replace(slow.name, cluster.new_member(), "--only-if-down")
        assert_refused(replacement.wait(60), Failure.MEMBER_NOT_DOWN)
    assert cluster.changes() == []


def test_running_voter_is_unknown_if_leader_stops_serving_its_progress(harness):
    cluster = harness.cluster()
    hidden, relay = follower(cluster), cluster.relays[cluster.leader().name]
    cluster.hide(hidden)
    assert states(harness, cluster)[hidden.name] == "up (via leader)"
    # The first read of /debug/vars precedes the commit, and the polls for the acknowledgement follow it.
    lose_polls = Fault("GET /debug/vars", "refuse", times=None)
    relay.inject(Fault("Alarm", "pass", on_request=lambda: relay.inject(lose_polls)))
    assert states(harness, cluster)[hidden.name] == "unknown"
    assert lose_polls.hits


def test_silent_voter_is_down_beside_silent_learner(harness):
    cluster = harness.cluster(fresh=True)
    voter, learner = follower(cluster), cluster.new_member()
    join = cluster.join(learner, "--hold-before", "promote")
    join.start_member()
    eventually(lambda: harness.held(cluster.workflow_id(learner)), "the learner to catch up")
    learner.freeze()
    voter.freeze()
    assert states(harness, cluster)[voter.name] == "down"


class RoundRobinProxy(Relay):
    """Sends each gRPC request to the next member, as an HTTP/2 load balancer does."""

    def __init__(self, ports: list[int]) -> None:
        super().__init__(free_port(), ports[0])
        self.channels = [grpc.insecure_channel(f"127.0.0.1:{port}") for port in ports]
        self._next_channel = cycle(self.channels)

    def handle_unary(self, path, request, context):
        try:
            return next(self._next_channel).unary_unary(path)(request, timeout=context.time_remaining())
        except grpc.RpcError as error:
            return context.abort(error.code(), error.details())


def test_members_are_read_at_their_own_urls_behind_a_balancing_proxy(harness):
    cluster = harness.cluster(fresh=True)
    proxy = RoundRobinProxy([m.client_port for m in cluster.members])
    proxy.start()
    cluster.cleanups += [proxy.stop, *(channel.close for channel in proxy.channels)]
    cluster.endpoints_override = [f"http://127.0.0.1:{proxy.port}"]
    cluster.single_use = True
    etcd = EtcdClient(ConnectionConfig(tuple(cluster.endpoints())))
    for _ in range(6):
        assert len(etcd.with_health(etcd.check_status()).revisions) == 3
    join = cluster.join(cluster.new_member())
    join.start_member()
    assert join.wait().json["outcome"] == "promoted"


def test_removal_of_the_member_behind_a_load_balancer_does_not_warn_about_the_endpoint(harness):
    cluster = harness.cluster(fresh=True)
    cluster.single_use, cluster.policy, leader = True, {"min_voters": 1}, cluster.leader()
    balancer = Relay(free_port(), leader.client_port)
    balancer.start()
    cluster.cleanups.append(balancer.stop)

    def warns(endpoint: str) -> bool:
        cluster.endpoints_override = [endpoint]
        checks = cluster.remove(leader.name, "--dry-run").wait().json["checks"]
        return any(check["code"] == Code.ENDPOINTS_OUTDATED for check in checks)

    assert warns(f"http://127.0.0.1:{balancer.port}") is False
    assert warns(leader.advertised) is True
