"""The simulation of the model check responds as real etcd does, for a follower in each condition."""

from __future__ import annotations

import time
from contextlib import ExitStack, closing

import pytest

from memberflow.etcd import parsing
from memberflow.etcd.client import EtcdClient, SharedState
from memberflow.etcd.evidence.reads import LINEARIZABLE_LIST_REQUEST, LOCAL_LIST_REQUEST, STATUS_REQUEST
from memberflow.etcd.stubs import rpc_pb2
from memberflow.etcd.transport.errors import is_timeout
from memberflow.etcd.transport.rpc import RpcClient
from memberflow.membership.etcd import ConnectionConfig
from memberflow.membership.model.status import State
from memberflow.membership.reasons.etcd_errors import EtcdError
from support.faults.disks import applying_its_log, defragmenting, diverge, hung_disk
from support.faults.slow_link import SNAPSHOT_FLAGS, catching_up
from support.harness.core import eventually, follower
from tools.model_check.simulation import Simulation, client_url
from tools.model_check.worlds import Condition, Fault, World

# BLOCKED is DEFRAGMENTING without the metric, and PROBED is a phase of REPLAYING. Neither can be held on demand.
CONDITIONS = [c for c in Condition if c not in (Condition.BLOCKED, Condition.PROBED)]


def observe(etcd: EtcdClient, rpc, member_id: str, url: str) -> dict[str, object]:
    """Return what the worker concludes about a member, and how the member responds after an entry was committed."""
    status = etcd.with_health(etcd.with_peer_connectivity(etcd.check_status()))
    leader_metrics = rpc.page(status.statuses[status.leader].urls[0], "/metrics", 3).body

    def outcome(method: str, request: object) -> str:
        response = rpc.read([url], method, request, 1)[url]
        return "timeout" if is_timeout(response) else response.kind.name if isinstance(response, EtcdError) else "OK"

    return {
        "state": status.state(status.member(member_id)),
        "accepts connections": rpc.accepts_connections(url, 1),
        "Status": outcome("Status", STATUS_REQUEST),
        "local list": outcome("MemberList", LOCAL_LIST_REQUEST),
        "linearizable list": outcome("MemberList", LINEARIZABLE_LIST_REQUEST),
        "defragmentation metric": parsing.read_blocked_by(rpc.page(url, "/metrics", 1).body),
        "is connected to the leader": member_id in parsing.read_active_peers(status.leader, leader_metrics),
    }


def bring_into(condition: Condition, cluster, member, faults: ExitStack) -> None:
    match condition:
        case Condition.DEAD:
            member.kill()
        case Condition.FROZEN:
            member.freeze()
        case Condition.NOT_STARTED:
            cluster.harness.wait_until_stable(cluster)
            with closing(cluster.client(cluster.leader())) as client:
                client.clusterstub.MemberAdd(rpc_pb2.MemberAddRequest(peerURLs=[member.peer_url]), timeout=5)
        case Condition.CUT_OFF:
            # A member serves clients only once it has reached a quorum, so its link has to fail after it has started.
            with catching_up(cluster, member, megabytes=0):
                pass
            eventually(lambda: b"etcd_server_has_leader 0" in metrics_of(member), f"{member.name} to lose the leader")
        case Condition.HUNG_DISK:
            faults.enter_context(hung_disk(member))
        case Condition.DEFRAGMENTING:
            faults.enter_context(defragmenting(cluster, member))
        case Condition.SNAPSHOT | Condition.REPLAYING:
            faults.enter_context(catching_up(cluster, member))
        case Condition.UNAPPLIED:
            faults.enter_context(applying_its_log(cluster, member))
        case Condition.DIVERGED:
            diverge(cluster, member)


def metrics_of(member) -> bytes:
    return RpcClient(ConnectionConfig((member.client_url,))).page(member.client_url, "/metrics", 3).body


@pytest.mark.parametrize("condition", CONDITIONS, ids=lambda condition: condition.name)
def test_simulated_member_responds_like_a_real_one(harness, condition):
    simulation = Simulation(World(3, version="3.7.1", faults=frozenset({Fault(condition, (3,))})))
    expected = observe(simulation.client(), simulation, "3", client_url(3))

    cluster = harness.cluster(hosts=True, stable=False, flags=SNAPSHOT_FLAGS if condition is Condition.SNAPSHOT else ())
    member = cluster.new_member() if condition is Condition.NOT_STARTED else follower(cluster)
    with ExitStack() as faults:
        bring_into(condition, cluster, member, faults)
        # Bypass the relays, which would turn a refused connection into an error response.
        config = ConnectionConfig(tuple(m.client_url for m in cluster.members))
        rpc = RpcClient(config)
        member_id = cluster.id_of(member)

        def observe_real_member() -> dict[str, object]:
            return observe(EtcdClient(config, shared=SharedState(rpc)), rpc, member_id, member.client_url)

        actual = observe_real_member()
        if condition is Condition.REPLAYING:
            assert expected["state"] is State.UNKNOWN
            # A write to the congested stream times out after 5 s (`ConnWriteTimeout` in rafthttp/peer.go). The leader
            # then reports no connection until its next message gets through, although the member still responds to
            # heartbeats. The model check covers that phase by combining this condition with Flaw.UNDIALABLE.
            # The member can also be silent for long enough to count as down ("Silent member" in docs/design.md).
            deadline = time.monotonic() + 30
            while actual != expected and time.monotonic() < deadline:
                actual = observe_real_member()
    if condition is Condition.HUNG_DISK:
        # Real etcd does either, presumably depending on whether a database commit is pending when the disk hangs. The
        # simulation shows one after the other.
        assert {actual.pop("Status"), expected.pop("Status")} <= {"OK", "timeout"}
    assert actual == expected
