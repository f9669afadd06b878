"""
A member freezes with a request in its socket buffer, and is thawed after the change has stopped waiting for it.

The member then reads the request and forwards it to the current leader. Its relay does not propagate the client's
cancellation, so the request is always executed. The outcome must account for any late effect. `make frozen RUNS=20`
runs every case 20 times, and prints how etcd responded to the frozen request.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from threading import Event
from typing import Literal

import pytest

from memberflow.etcd.stubs import rpc_pb2
from memberflow.local.etcd_cluster import LocalMember
from memberflow.payloads.ids import change_id
from support.checks.postconditions import Baseline
from support.harness.core import Cluster, Command, CommandResult, Harness, eventually, follower, once
from support.harness.relay import Fault
from support.policies import LOOSE

RUNS = int(os.environ.get("RUNS", "1"))
# Seconds until a change has stopped waiting for a response: the request's deadline plus the status checks after it.
RESPONSE_TIMEOUT = 16.0
# The maximum number of seconds for which a relay holds back a request.
MAX_HOLD_SECONDS = 120.0


@dataclass(frozen=True)
class FrozenCase:
    """A request whose recipient freezes, and the expected result of the change."""

    method: Literal["MemberAdd", "MemberPromote", "MemberRemove", "MoveLeader"]
    cancelled: bool
    #: The possible outcomes, separated by " or ". If the recipient accepts the request, only the first is possible.
    outcome: str
    #: The expected membership: unchanged, with a new voter, or with a voter removed.
    members: Literal["same", "joined", "gone"]
    #: When the thawed member reads the request: immediately, after it has found the new leader, while it has no
    #: leader, or after its peer connections are old enough for etcd to accept membership changes.
    read: Literal["immediately", "as a follower", "without a leader", "with stable peer connections"] = "immediately"

    def __str__(self) -> str:
        when = "" if self.read == "immediately" else f", read {self.read}"
        return f"{self.method} {'cancelled' if self.cancelled else 'continues'}{when}"


CASES = [
    FrozenCase("MemberAdd", False, "promoted", "joined"),
    FrozenCase("MemberAdd", True, "cancelled", "same"),
    FrozenCase("MemberPromote", False, "promoted", "joined"),
    # The new leader may lose the forwarded proposal. The follower retries it 5s later, which is after the rollback.
    FrozenCase("MemberPromote", True, "promoted or cancelled", "joined", "as a follower"),
    # A thawed leader steps down and has no leader for up to a heartbeat, so `hasleader` makes it reject the request.
    # If a buffered heartbeat arrives first, it forwards the request instead, which times out but can still take effect.
    FrozenCase("MemberPromote", True, "promoted or cancelled", "joined", "without a leader"),
    FrozenCase("MemberRemove", False, "removed", "gone"),
    # A thawed member may reject the removal, because it has no leader or its peer connections are too young.
    FrozenCase("MemberRemove", True, "removed or cancelled", "gone"),
    FrozenCase("MoveLeader", False, "removed", "gone"),
    FrozenCase("MoveLeader", True, "cancelled", "same"),
]


@dataclass
class RunningChange:
    """A running change: its command, its workflow ID and the member that it adds or removes."""

    command: Command
    workflow_id: str
    member: LocalMember
    start_member: Callable[[], object] = lambda: None


def start_change(case: FrozenCase, cluster: Cluster, subject: LocalMember) -> RunningChange:
    """Start the change. The result's `start_member` starts the new member, if that is still needed."""
    if case.method in ("MemberAdd", "MemberPromote"):
        join = cluster.join(subject)
        if case.method == "MemberPromote":
            join.start_member()
        needs_start = case.method == "MemberAdd" and not case.cancelled
        return RunningChange(
            join.command, cluster.workflow_id(subject), subject, join.start_member if needs_start else lambda: None
        )
    return RunningChange(cluster.remove(subject.name), change_id(cluster.name, "remove", subject.name), subject)


def subject_of(case: FrozenCase, cluster: Cluster) -> LocalMember:
    if case.method == "MoveLeader":
        return cluster.leader()
    return follower(cluster) if case.method == "MemberRemove" else cluster.new_member()


def workflow_id_of(case: FrozenCase, cluster: Cluster, subject: LocalMember) -> str:
    operation: Literal["join", "remove"] = "join" if case.method in ("MemberAdd", "MemberPromote") else "remove"
    return change_id(cluster.name, operation, subject.name)


@dataclass
class Recipient:
    """The member that the request was sent to."""

    member: LocalMember
    #: Set once the member is frozen and the request has arrived.
    frozen: Event = field(default_factory=Event)
    #: Set to release the request, in the cases where the relay holds it back.
    released: Event = field(default_factory=Event)


def freeze_on_request(case: FrozenCase, cluster: Cluster, workflow_id: str) -> Recipient:
    """Freeze the leader when the request arrives, and cancel the change if the case requires it."""
    recipient = Recipient(cluster.leader())

    def freeze() -> None:
        recipient.member.freeze()
        if case.cancelled:
            cluster.harness.cancel(workflow_id)
        recipient.frozen.set()
        if case.read != "immediately":
            recipient.released.wait(MAX_HOLD_SECONDS)

    fault = Fault(case.method, "forget", on_request=once(freeze))
    cluster.relays[recipient.member.name].inject(fault)
    cluster.injected.append([fault])
    return recipient


def thaw(case: FrozenCase, cluster: Cluster, recipient: Recipient) -> None:
    """Thaw the recipient, and let it read the request at the moment that the case specifies."""
    member, others = recipient.member, [m for m in cluster.members if m is not recipient.member and m.process]
    if case.read == "immediately":
        member.thaw()
        return
    member_id = cluster.id_of(member)
    if case.read == "without a leader":
        for other in others:
            other.freeze()
    member.thaw()
    expected = {True: "no leader", False: "another leader"}[case.read == "without a leader"]
    eventually(
        lambda: reported_leader(cluster, member, member_id) == expected,
        f"the recipient to report {expected}",
        pause=0.01,
    )
    if case.read == "with stable peer connections":
        cluster.connected_at = time.monotonic()
        cluster.harness.wait_until_stable(cluster)
    recipient.released.set()
    eventually(
        lambda: [request.code for request in cluster.sent(case.method)][-1:] not in ([], [""]),
        "the response to the request",
    )
    for other in others:
        other.thaw()


def reported_leader(cluster: Cluster, member: LocalMember, member_id: str) -> str:
    """Return whom the member reports as the leader: "no leader", "itself" or "another leader"."""
    client = cluster.client(member)
    try:
        leader = client.maintenancestub.Status(rpc_pb2.StatusRequest(), timeout=2).leader
    finally:
        client.close()
    if not leader:
        return "no leader"
    return "itself" if f"{leader:x}" == member_id else "another leader"


def has_stopped_waiting(harness: Harness, case: FrozenCase, change: RunningChange, since: float) -> bool:
    """
    Return whether the request has timed out. A cancelled change has then finished or is waiting for the recipient.
    """
    if not change.command.is_running() or "no response from" in harness.heartbeat(change.workflow_id):
        return True
    return not case.cancelled and time.monotonic() >= since + RESPONSE_TIMEOUT


def run_with_frozen_recipient(harness: Harness, case: FrozenCase) -> tuple[Cluster, Baseline, CommandResult]:
    """Run a change, thaw its recipient after the request has timed out, and wait for the result."""
    cluster = harness.cluster()
    cluster.policy = LOOSE if case.method in ("MemberRemove", "MoveLeader") else {}
    before, subject = Baseline(cluster), subject_of(case, cluster)
    recipient = freeze_on_request(case, cluster, workflow_id_of(case, cluster, subject))
    change = start_change(case, cluster, subject)
    eventually(recipient.frozen.is_set, f"{case.method} to arrive", 60)
    eventually(partial(has_stopped_waiting, harness, case, change, time.monotonic()), "the request to time out", 60)
    if case.cancelled and case.method == "MemberPromote":
        assert not cluster.sent("MemberRemove"), "the learner was rolled back while its promotion was in doubt"
    thaw(case, cluster, recipient)
    thawed_at = time.monotonic()
    change.start_member()
    result = change.command.wait(120)
    # A late effect appears within 0.1s of the thaw, so 2s is enough to see one even if the change finished first.
    eventually(lambda: time.monotonic() >= thawed_at + 2, "any late effect")
    return cluster, before, result


@pytest.mark.parametrize("run", range(RUNS))
@pytest.mark.parametrize("case", CASES if RUNS > 1 else CASES[3:4], ids=str)
def test_outcome_accounts_for_request_to_frozen_recipient(harness, case, run, record_property):
    """The outcome matches the membership, even after the recipient has been thawed."""
    record_property("scenario", str(case))
    cluster, before, result = run_with_frozen_recipient(harness, case)
    record_property("response", cluster.sent(case.method)[0].code)
    outcome, possible = result.json["outcome"], case.outcome.split(" or ")
    accepted = cluster.sent(case.method)[0].code == "OK"
    assert outcome in (possible[:1] if accepted else possible), (result, cluster.sent(case.method))
    assert result.code == (1 if outcome == "cancelled" else 0), result
    assert not cluster.unused_faults()
    assert not result.json.get("in_doubt"), result
    after = eventually(lambda: cluster.roles() and cluster.leader() and cluster.roles(), "the members")
    member_id = result.json.get("member_id", "")
    if outcome == "cancelled" or case.members == "same":
        assert after == before.roles
    elif case.members == "joined":
        assert after == {**before.roles, member_id: "voter"}
    else:
        assert after == {i: role for i, role in before.roles.items() if i != member_id}


def cancel_while_frozen(harness: Harness, case: FrozenCase) -> tuple[Cluster, Recipient, LocalMember]:
    """Cancel a change and let it fail while its recipient is frozen. Return the cluster, recipient and subject."""
    cluster = harness.cluster()
    cluster.policy = LOOSE
    subject = subject_of(case, cluster)
    recipient = freeze_on_request(case, cluster, workflow_id_of(case, cluster, subject))
    result = start_change(case, cluster, subject).command.wait()
    assert result.code == 1, result
    assert result.json["outcome"] == "failed", result
    assert [recipient.member.name in description for description in result.json["in_doubt"]] == [True], result
    return cluster, recipient, subject


@pytest.fixture
def short_abort_timeout(harness):
    """Yield the harness with a worker that waits one second for in-doubt requests, instead of ten minutes."""
    default_worker = harness.worker
    default_worker.stop()
    harness.abort_timeout = 1.0
    harness.worker = harness.start_extra_worker()
    yield harness
    harness.worker.stop()
    harness.worker, harness.abort_timeout = default_worker, None
    default_worker.start()


def test_rerun_adopts_learner_added_after_join_failed(short_abort_timeout):
    """The failed join reports the in-doubt request, and running it again continues with the late learner."""
    case = FrozenCase("MemberAdd", True, "failed", "same", "with stable peer connections")
    cluster, recipient, new = cancel_while_frozen(short_abort_timeout, case)
    before = cluster.roles()
    thaw(case, cluster, recipient)
    learner_id = eventually(lambda: set(cluster.roles()) - set(before), "the late learner").pop()
    rerun = cluster.join(new)
    rerun.start_member()
    result = rerun.wait()
    assert result.code == 0, result
    assert result.json["outcome"] == "promoted", result
    assert cluster.roles() == {**before, learner_id: "voter"}


def test_cancelled_join_reports_promotion_whose_leader_died_with_the_worker(short_abort_timeout):
    """The leader's relay keeps accepting connections, so nothing shows that its process is gone."""
    harness = short_abort_timeout
    cluster = harness.cluster(fresh=True)
    cluster.single_use = True
    leader, new = cluster.leader(), cluster.new_member()
    crashed = Event()

    def crash() -> None:
        if cluster.sent("MemberPromote")[-1].code == "OK":
            harness.worker.kill()
            leader.kill()
            crashed.set()

    cluster.relays[leader.name].inject(Fault("MemberPromote", "lose", on_response=crash))
    join = cluster.join(new)
    join.start_member()
    eventually(crashed.is_set, "the promotion", 60)
    harness.cancel(cluster.workflow_id(new))
    harness.worker.start()
    result = join.wait()
    assert result.code == 0, result
    assert result.json["outcome"] == "promoted", result
    assert cluster.roles()[result.json["member_id"]] == "voter"
