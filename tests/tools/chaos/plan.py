"""Generates the steps of a run. The same seed always yields the same changes, faults and timings."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from random import Random
from typing import Literal

from tools.chaos.faults import FAULTS, Trigger
from tools.chaos.operator_actions import OPERATOR_ACTIONS

Operation = Literal["join", "remove", "replace"]
Target = Literal["leader", "follower", "dead"]

# A frozen recipient is weighted more heavily, because its request can take effect after the change has ended.
WEIGHTED_FAULTS = (*FAULTS, *["recipient frozen"] * 3)
# Most operator actions coincide with a request that takes effect late, so a queued change that proceeds too early
# overlaps with that request.
DELAYING_FAULTS = ("recipient frozen", "request delayed")
# The size of the cluster between steps, provided that the previous changes succeeded.
MIN_VOTERS, MAX_VOTERS = 3, 5
MUTATION_RPCS: dict[Operation, tuple[str, ...]] = {
    "join": ("MemberAdd", "MemberPromote"),
    "remove": ("MemberRemove", "MoveLeader"),
    "replace": ("MemberAdd", "MemberPromote", "MemberRemove"),
}


@dataclass(frozen=True)
class Step:
    """One change, the fault that is injected, and what the operator does in the meantime."""

    number: int
    #: The operations in order of preference. The cluster's size determines which one runs.
    operations: tuple[Operation, ...]
    #: Which member is removed or replaced.
    target: Target
    #: A key of FAULTS.
    fault: str
    #: For each operation, the RPC that triggers the fault.
    rpcs: dict[Operation, str]
    trigger: Trigger
    #: How long the fault lasts.
    fault_seconds: float
    #: A key of OPERATOR_ACTIONS, or None if the operator does nothing.
    operator_action: str | None
    #: Seconds from the start of the command to the operator action, or None if the RPC triggers the action.
    operator_delay: float | None
    #: Whether a second change is queued for the cluster lock.
    has_queued_change: bool
    #: Whether the operator starts the new member.
    starts_new_member: bool

    def operation(self, voters: int) -> Operation:
        """Return the first operation that keeps the cluster between MIN_VOTERS and MAX_VOTERS."""
        allowed = {"join": voters < MAX_VOTERS, "remove": voters > MIN_VOTERS, "replace": voters >= MIN_VOTERS}
        return next(operation for operation in self.operations if allowed[operation])

    def rpc(self, operation: Operation) -> str:
        """Return the RPC that triggers the fault. MoveLeader is sent only when the leader is removed."""
        rpc = self.rpcs[operation]
        return "MemberRemove" if rpc == "MoveLeader" and self.target != "leader" else rpc


def generate_steps(seed: int, count: int) -> Iterator[Step]:
    random = Random(seed)
    for number in range(1, count + 1):
        operations: list[Operation] = ["join", "remove", "replace"]
        random.shuffle(operations)
        action = random.choice((None, *[random.choice(list(OPERATOR_ACTIONS))] * 2))
        is_delayed = action is not None and random.random() < 0.7
        yield Step(
            number=number,
            operations=tuple(operations),
            target=random.choice(("leader", "follower", "follower", "dead")),
            fault=random.choice(DELAYING_FAULTS if is_delayed else WEIGHTED_FAULTS),
            rpcs={operation: random.choice(rpcs) for operation, rpcs in MUTATION_RPCS.items()},
            trigger="request" if is_delayed else random.choice(("request", "response")),
            fault_seconds=round(random.uniform(6 if is_delayed else 1, 12), 1),
            operator_action=action,
            operator_delay=None if is_delayed else round(random.uniform(0, 6), 1),
            has_queued_change=action is not None or random.random() < 0.2,
            starts_new_member=random.random() < 0.9,
        )
