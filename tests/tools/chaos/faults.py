"""The faults that can be injected during a change. Each one ends on its own, possibly after the change has ended."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Literal

from memberflow.local.etcd_cluster import LocalMember
from support.harness.core import once
from support.harness.relay import Fault

if TYPE_CHECKING:
    from tools.chaos.testbed import Testbed

#: Whether a fault begins when the request arrives, or when the member has responded.
Trigger = Literal["request", "response"]


@dataclass(frozen=True)
class FaultTiming:
    """The RPC that triggers a fault, and how long the fault lasts."""

    method: str
    trigger: Trigger
    seconds: float


@dataclass(frozen=True)
class ChaosFault:
    inject: Callable[[Testbed, FaultTiming], None]
    #: Whether the results table names the triggering RPC.
    shows_rpc: bool = False
    #: Whether a member is unavailable for a while, which may cause a leader election.
    takes_member_down: bool = False


def on_rpc(testbed: Testbed, timing: FaultTiming, action: Callable[[LocalMember], object]) -> None:
    """Call `action` once, with the first member that receives the RPC. The request itself is forwarded."""
    action_once = once_per_cluster(action)
    for member in testbed.cluster.members:
        hook = partial(action_once, member)
        fault = Fault(timing.method, "pass")
        fault = replace(fault, on_request=hook) if timing.trigger == "request" else replace(fault, on_response=hook)
        testbed.cluster.relays[member.name].inject(fault)


def once_per_cluster(action: Callable[[LocalMember], object]) -> Callable[[LocalMember], None]:
    """Wrap `action` so that it runs only for the first member that it is called with."""
    recipients: list[LocalMember] = []
    run_once = once(lambda: action(recipients[0]))

    def hook(member: LocalMember) -> None:
        recipients.append(member)
        run_once()

    return hook


def no_fault(testbed: Testbed, timing: FaultTiming) -> None:
    """Inject nothing."""


def lose_response(testbed: Testbed, timing: FaultTiming) -> None:
    testbed.cluster.inject(Fault(timing.method, "lose"))


def respond_unavailable(testbed: Testbed, timing: FaultTiming) -> None:
    testbed.cluster.inject(Fault(timing.method, "unavailable"))


def refuse_request(testbed: Testbed, timing: FaultTiming) -> None:
    testbed.cluster.inject(Fault(timing.method, "refuse", 2))


def delay_request(testbed: Testbed, timing: FaultTiming) -> None:
    testbed.cluster.inject(Fault(timing.method, "delay", seconds=timing.seconds))


def fail_status_checks(testbed: Testbed, timing: FaultTiming) -> None:
    """Fail the status checks that follow the RPC."""

    def refuse_reads(member: LocalMember) -> None:
        testbed.cluster.inject(Fault("Status", "refuse", 6), Fault("MemberList", "refuse", 6))

    on_rpc(testbed, timing, refuse_reads)


def kill_worker_on_rpc(testbed: Testbed, timing: FaultTiming) -> None:
    on_rpc(testbed, timing, lambda member: testbed.kill_worker())


def kill_worker_after_delay(testbed: Testbed, timing: FaultTiming) -> None:
    testbed.schedule(timing.seconds, testbed.kill_worker)


def freeze_worker(testbed: Testbed, timing: FaultTiming) -> None:
    on_rpc(testbed, timing, lambda member: testbed.freeze_worker(timing.seconds))


def freeze_and_replace_worker(testbed: Testbed, timing: FaultTiming) -> None:
    on_rpc(testbed, timing, lambda member: testbed.freeze_worker(timing.seconds, start_replacement=True))


def restart_temporal(testbed: Testbed, timing: FaultTiming) -> None:
    on_rpc(testbed, timing, lambda member: testbed.restart_temporal(min(timing.seconds, 5)))


def kill_recipient(testbed: Testbed, timing: FaultTiming) -> None:
    on_rpc(testbed, timing, lambda member: testbed.kill_member(member, timing.seconds))


def freeze_recipient(testbed: Testbed, timing: FaultTiming) -> None:
    """Freeze the member that receives the RPC. With the trigger `request`, the request stays in its socket buffer."""
    on_rpc(testbed, timing, lambda member: testbed.freeze_member(member, timing.seconds))


def kill_leader_after_delay(testbed: Testbed, timing: FaultTiming) -> None:
    testbed.schedule(min(timing.seconds, 6), lambda: testbed.kill_member(testbed.cluster.leader(), 2))


def freeze_follower(testbed: Testbed, timing: FaultTiming) -> None:
    testbed.freeze_member(testbed.any_follower(), timing.seconds)


def hang_follower_disk(testbed: Testbed, timing: FaultTiming) -> None:
    testbed.hang_disk(testbed.any_follower(), timing.seconds)


def hang_leader_disk(testbed: Testbed, timing: FaultTiming) -> None:
    testbed.hang_disk(testbed.cluster.leader(), timing.seconds)


def defragment_follower(testbed: Testbed, timing: FaultTiming) -> None:
    testbed.defragment(testbed.any_follower(), timing.seconds)


def defragment_leader(testbed: Testbed, timing: FaultTiming) -> None:
    testbed.defragment(testbed.cluster.leader(), timing.seconds)


def isolate_worker(testbed: Testbed, timing: FaultTiming) -> None:
    """Make every member unreachable from the worker for a while."""
    methods = ("Status", "MemberList", timing.method, "GET /debug/vars")
    testbed.cluster.inject(*(Fault(method, "refuse", None) for method in methods))
    testbed.schedule(timing.seconds, testbed.cluster.clear_faults)


# Adding or reordering entries changes the steps that a seed generates.
FAULTS = {
    "none": ChaosFault(no_fault),
    "response lost": ChaosFault(lose_response, shows_rpc=True),
    "UNAVAILABLE response": ChaosFault(respond_unavailable, shows_rpc=True),
    "request refused": ChaosFault(refuse_request, shows_rpc=True),
    "request delayed": ChaosFault(delay_request, shows_rpc=True),
    "status checks fail": ChaosFault(fail_status_checks),
    "all members unreachable": ChaosFault(isolate_worker),
    "worker killed mid-request": ChaosFault(kill_worker_on_rpc, shows_rpc=True),
    "worker killed": ChaosFault(kill_worker_after_delay),
    "worker frozen mid-request": ChaosFault(freeze_worker, shows_rpc=True),
    "worker frozen and replaced": ChaosFault(freeze_and_replace_worker),
    "Temporal restarted": ChaosFault(restart_temporal),
    "recipient killed": ChaosFault(kill_recipient, shows_rpc=True, takes_member_down=True),
    "recipient frozen": ChaosFault(freeze_recipient, shows_rpc=True, takes_member_down=True),
    "leader killed": ChaosFault(kill_leader_after_delay, takes_member_down=True),
    "follower frozen": ChaosFault(freeze_follower, takes_member_down=True),
    "follower's disk hangs": ChaosFault(hang_follower_disk, takes_member_down=True),
    "leader's disk hangs": ChaosFault(hang_leader_disk, takes_member_down=True),
    "follower defragments": ChaosFault(defragment_follower, takes_member_down=True),
    "leader defragments": ChaosFault(defragment_leader, takes_member_down=True),
}
