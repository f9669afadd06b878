"""Leaders and workers that die or stop as a call comes; each is prepared before the change starts."""

from __future__ import annotations

import signal
from functools import partial
from threading import Thread

from memberflow.local import loopback
from memberflow.local.etcd_cluster import LocalMember
from support.faults.troubles import Prepare
from support.harness.lab import Cluster, Lab, eventually
from support.harness.relay import Fault


def kill_and_restart(lab: Lab) -> None:
    assert lab.worker
    lab.worker.kill()
    lab.worker.start()


def at_leader(cluster: Cluster, fault: Fault) -> None:
    """Only at the member that leads now: its successor does not share its fate."""
    cluster.relays[cluster.leader().name].inject(fault)
    cluster.injected.append([fault])


def leader_killed(method: str) -> Prepare:
    """Before the call takes effect."""

    def prepare(cluster: Cluster, member: LocalMember) -> None:
        at_leader(cluster, Fault(method, "pass", arrives=cluster.leader().kill))

    return prepare


def leader_stopped_while_it_answers(method: str) -> Prepare:
    """
    With the proposal in its log and every follower frozen: the connection is cut instead of an answer.

    The followers thaw when it has ended, and find the proposal among what it had sent them.
    """

    def prepare(cluster: Cluster, member: LocalMember) -> None:
        leader = cluster.leader()
        followers = [m for m in cluster.members if m is not leader and m.process and not has_ended(m)]

        def stop() -> None:
            eventually(partial(has_begun, leader, method), f"the leader to begin {method}", pause=0)
            terminate(leader)
            eventually(lambda: has_ended(leader), "the leader's end")
            for follower in followers:
                follower.thaw()

        def freeze() -> None:
            for follower in followers:
                follower.freeze()
            Thread(target=stop, daemon=True).start()

        at_leader(cluster, Fault(method, "pass", arrives=freeze))

    return prepare


def terminate(member: LocalMember) -> None:
    assert member.process
    member.process.send(signal.SIGTERM)


def has_ended(member: LocalMember) -> bool:
    assert member.process
    return member.process.exit_code() is not None


def has_begun(member: LocalMember, method: str) -> bool:
    """Whether the call has come to the member's own code."""
    lines = loopback.get(f"{member.client_url}/metrics", timeout=5).decode().splitlines()
    begun = [x for x in lines if x.startswith("grpc_server_started_total") and f'grpc_method="{method}"' in x]
    return any(float(line.rsplit(" ", 1)[1]) > 0 for line in begun)
