"""What is done, drawn from a seed: the same seed gives the same changes, troubles and moments."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from random import Random
from typing import Literal

from tools.chaos.orders import ORDERS
from tools.chaos.troubles import TROUBLES

Operation = Literal["join", "remove", "replace"]
Target = Literal["leader", "follower", "dead"]

# A frozen receiver, which may bring a call's effect after the change's end, comes more often than the rest.
WEIGHTED = (*TROUBLES, *["receiver frozen at the call"] * 3)
# Most orders come as a call is under way that takes effect late. Another change that acts too early is beside it then.
LATE = ("receiver frozen at the call", "call delayed")
LEAST, MOST = 3, 5  # voters between changes, where the changes before did not end otherwise
ACTS: dict[Operation, tuple[str, ...]] = {
    "join": ("MemberAdd", "MemberPromote"),
    "remove": ("MemberRemove", "MoveLeader"),
    "replace": ("MemberAdd", "MemberPromote", "MemberRemove"),
}


@dataclass(frozen=True)
class Step:
    """One change, its trouble, and what the operator asks meanwhile."""

    number: int
    #: The kinds of change in the order of preference; the cluster's size decides which is possible.
    operations: tuple[Operation, ...]
    target: Target
    trouble: str
    #: The call that the trouble comes with.
    acts: dict[Operation, str]
    moment: Literal["arrives", "answered"]
    #: How long the trouble lasts.
    seconds: float
    #: A row of ORDERS. Empty: the operator asks nothing.
    order: str
    #: From the start of the command to the order. None: it comes with the call.
    after: float | None
    #: Whether another change waits for its turn meanwhile.
    in_line: bool
    #: Whether the operator starts the new member.
    starts: bool

    def operation(self, voters: int) -> Operation:
        """The first kind that keeps the cluster between its least and its most voters."""
        possible = {"join": voters < MOST, "remove": voters > LEAST, "replace": voters >= LEAST}
        return next(operation for operation in self.operations if possible[operation])

    def act(self, operation: Operation) -> str:
        """Only a leader hands its leadership over."""
        act = self.acts[operation]
        return "MemberRemove" if act == "MoveLeader" and self.target != "leader" else act


def draw(seed: int, changes: int) -> Iterator[Step]:
    random = Random(seed)
    for number in range(1, changes + 1):
        operations: list[Operation] = ["join", "remove", "replace"]
        random.shuffle(operations)
        order = random.choice(("", *[random.choice(list(ORDERS))] * 2))
        is_late = bool(order) and random.random() < 0.7
        yield Step(
            number=number,
            operations=tuple(operations),
            target=random.choice(("leader", "follower", "follower", "dead")),
            trouble=random.choice(LATE if is_late else WEIGHTED),
            acts={operation: random.choice(ACTS[operation]) for operation in ACTS},
            moment="arrives" if is_late else random.choice(("arrives", "answered")),
            seconds=round(random.uniform(6 if is_late else 1, 12), 1),
            order=order,
            after=None if is_late else round(random.uniform(0, 6), 1),
            in_line=bool(order) or random.random() < 0.2,
            starts=random.random() < 0.9,
        )
