"""Faults that kill or stop a leader or worker when a request arrives. Install them before starting the change."""

from __future__ import annotations

import signal
from functools import partial
from threading import Thread

from memberflow.local import loopback
from memberflow.local.etcd_cluster import LocalMember
from support.faults.join_faults import Prepare
from support.harness.core import Cluster, Harness, eventually
from support.harness.relay import Fault


def restart_worker(harness: Harness) -> None:
    assert harness.worker
    harness.worker.kill()
    harness.worker.start()


def inject_at_leader(cluster: Cluster, fault: Fault) -> None:
    """Inject a fault at the current leader only, so that it does not affect the next leader."""
    cluster.relays[cluster.leader().name].inject(fault)
    cluster.injected.append([fault])


def leader_killed(method: str) -> Prepare:
    """Kill the leader when a request for `method` arrives, before it takes effect."""

    def prepare(cluster: Cluster, member: LocalMember) -> None:
        inject_at_leader(cluster, Fault(method, "pass", on_request=cluster.leader().kill))

    return prepare


def leader_stopped_mid_request(method: str) -> Prepare:
    """
    Stop the leader while it handles `method`, so that the connection closes without a response.

    The followers are frozen, so the proposal is in the leader's log but uncommitted. They are thawed after the leader
    has exited, and then receive the proposal that it had sent them.
    """

    def prepare(cluster: Cluster, member: LocalMember) -> None:
        leader = cluster.leader()
        followers = [m for m in cluster.members if m is not leader and m.process and not has_exited(m)]

        def stop() -> None:
            eventually(partial(has_received, leader, method), f"the leader to begin {method}", pause=0)
            terminate(leader)
            eventually(lambda: has_exited(leader), "the leader to exit")
            for follower in followers:
                follower.thaw()

        def freeze() -> None:
            for follower in followers:
                follower.freeze()
            Thread(target=stop, daemon=True).start()

        inject_at_leader(cluster, Fault(method, "pass", on_request=freeze))

    return prepare


def terminate(member: LocalMember) -> None:
    assert member.process
    member.process.send(signal.SIGTERM)


def has_exited(member: LocalMember) -> bool:
    assert member.process
    return member.process.exit_code() is not None


def has_received(member: LocalMember, method: str) -> bool:
    """Return whether the member's gRPC server has started handling a request for `method`."""
    lines = loopback.get(f"{member.client_url}/metrics", timeout=5).decode().splitlines()
    counters = [x for x in lines if x.startswith("grpc_server_started_total") and f'grpc_method="{method}"' in x]
    return any(float(line.rsplit(" ", 1)[1]) > 0 for line in counters)
