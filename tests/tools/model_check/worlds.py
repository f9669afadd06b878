"""True worlds: a cluster, what is wrong with it, and what the worker cannot see of it."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum
from functools import cached_property
from itertools import combinations, permutations
from typing import NamedTuple

# Members are numbered. The voters are 1 to 5, and 1 is the leader.
LEADER, LEARNER, ZOMBIE = 1, 7, 9
VERSIONS = ("3.6.16", "3.5.26", "3.7.1")


class Condition(StrEnum):
    """The true state of a member."""

    HEALTHY = "is healthy"
    DEAD = "is dead"
    FROZEN = "is frozen"
    NOT_STARTED = "has never started"
    CUT_OFF = "is cut off from its peers"
    HUNG_DISK = "has a hung disk"
    DEFRAGMENTING = "is being defragmented"
    BLOCKED = "has a database that stays blocked"
    SNAPSHOT = "is receiving a snapshot over a slow link"
    REPLAYING = "is replaying the log"
    PROBED = "is replaying the log, but the link is so slow that the leader probes it"
    UNAPPLIED = "has the whole log, but is still applying it"
    DIVERGED = "has diverged"


# In any other condition, a leader is soon replaced.
_LEADER_CONDITIONS = (Condition.DEFRAGMENTING, Condition.BLOCKED, Condition.DIVERGED)


class Loss(StrEnum):
    """Evidence that the worker lacks throughout."""

    HIDDEN = "is out of the worker's reach"
    DEBUG_VARS = "/debug/vars is unavailable"
    METRICS = "/metrics is unavailable"
    HTTP = "the client URLs serve no HTTP"


class Flaw(StrEnum):
    """A fault that is not the condition of one member."""

    PARTITION = "cannot reach each other"
    UNDIALABLE = "cannot be dialed by its peers, but dials them"
    ZOMBIE = "is a zombie"
    CORRUPT = "has a CORRUPT alarm"
    NOSPACE = "has a NOSPACE alarm"


class Fault(NamedTuple):
    kind: Condition | Loss | Flaw
    members: tuple[int, ...] = ()

    def __str__(self) -> str:
        return f"{' and '.join(map(name_of, self.members))} {self.kind}".strip()


class Event(StrEnum):
    """Something that happens during one of the worker's requests."""

    LOST = "the response is lost"
    PAUSE = "the leader freezes for 7 s"
    ELECTION = "an election begins"
    TRANSFER = "leadership is transferred"


def name_of(member: int) -> str:
    return f"m{member}"


@dataclass(frozen=True)
class World:
    size: int
    has_learner: bool = False
    version: str = VERSIONS[0]
    faults: frozenset[Fault] = frozenset()

    @cached_property
    def voters(self) -> tuple[int, ...]:
        return tuple(range(1, self.size + 1))

    @cached_property
    def members(self) -> tuple[int, ...]:
        """The members that raft knows."""
        return (*self.voters, LEARNER) if self.has_learner else self.voters

    @cached_property
    def conditions(self) -> dict[int, Condition]:
        faulty = {fault.members[0]: fault.kind for fault in self.faults if isinstance(fault.kind, Condition)}
        return {member: faulty.get(member, Condition.HEALTHY) for member in self.members}

    def having(self, kind: Condition | Loss | Flaw) -> set[int]:
        return {member for fault in self.faults if fault.kind is kind for member in fault.members}

    def lacks(self, page: Loss) -> bool:
        return Fault(page) in self.faults or Fault(Loss.HTTP) in self.faults

    @cached_property
    def partitions(self) -> set[tuple[int, int]]:
        """The pairs of members, in both orders, of which neither can dial the other. Raft needs only one direction."""
        isolated, undialable = self.having(Condition.CUT_OFF), self.having(Flaw.UNDIALABLE)
        return {
            (a, b)
            for a, b in permutations(self.members, 2)
            if {a, b} & isolated or {a, b} <= undialable or Fault(Flaw.PARTITION, (min(a, b), max(a, b))) in self.faults
        }

    def are_partitioned(self, a: int, b: int) -> bool:
        return (a, b) in self.partitions

    def with_faults(self, faults: frozenset[Fault]) -> World:
        return World(self.size, self.has_learner, self.version, faults)

    @cached_property
    def fully_observed(self) -> World:
        return self.with_faults(frozenset(fault for fault in self.faults if not isinstance(fault.kind, Loss)))

    def __str__(self) -> str:
        learner = f" and the learner {name_of(LEARNER)}" if self.has_learner else ""
        flaws = sorted(map(str, self.fully_observed.faults))
        return "; ".join((f"etcd {self.version}, {self.size} voter(s) led by {name_of(LEADER)}{learner}", *flaws))


def worlds(shape: World, max_faults: int) -> Iterator[World]:
    """Yield each world of this shape with at most `max_faults` faults, up to a renumbering of the followers."""
    followers, faults = shape.voters[1:], list(_possible_faults(shape))
    renumberings = [dict(zip(followers, order, strict=True)) for order in permutations(followers)]
    position = {fault: index for index, fault in enumerate(faults)}
    images = [
        [position[Fault(f.kind, tuple(sorted(numbers.get(m, m) for m in f.members)))] for f in faults]
        for numbers in renumberings
    ]
    level: set[tuple[int, ...]] = {()}
    for count in range(max_faults + 1):
        yield from (shape.with_faults(frozenset(faults[index] for index in chosen)) for chosen in sorted(level))
        if count < max_faults:
            level = {
                min(tuple(sorted(image[index] for index in (*chosen, added))) for image in images)
                for chosen in level
                for added in range(len(faults))
                if not any(_exclude_each_other(faults[added], faults[index]) for index in chosen)
            }


def _possible_faults(shape: World) -> Iterator[Fault]:
    followers = shape.members[1:]
    yield from (Fault(c, (m,)) for m in followers for c in Condition if c is not Condition.HEALTHY)
    # A sole voter cannot diverge, because nothing else defines the right data.
    yield from (Fault(c, (LEADER,)) for c in _LEADER_CONDITIONS if shape.size > 1 or c is not Condition.DIVERGED)
    yield from (Fault(kind, (m,)) for m in shape.members for kind in (Loss.HIDDEN, Flaw.CORRUPT))
    yield from (Fault(Flaw.UNDIALABLE, (m,)) for m in followers)
    yield from (Fault(Flaw.PARTITION, pair) for pair in combinations(shape.members, 2))
    yield from (Fault(page) for page in (Loss.DEBUG_VARS, Loss.METRICS, Loss.HTTP))
    yield Fault(Flaw.NOSPACE, (shape.members[-1],) if shape.has_learner else (LEADER,))
    if shape.version.startswith("3.6"):
        yield Fault(Flaw.ZOMBIE, (ZOMBIE,))


def _exclude_each_other(a: Fault, b: Fault) -> bool:
    """A member has one condition, and the faults without a member are the three ways of lacking pages."""
    are_conditions = isinstance(a.kind, Condition) and isinstance(b.kind, Condition)
    return a == b or (a.members == b.members and (are_conditions or not a.members))
