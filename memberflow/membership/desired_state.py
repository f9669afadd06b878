"""
ApplyActivities state: the changes that turn a cluster's members into those of a list, in their order.

It is computed anew before each change, because others may change the cluster meanwhile.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Literal, Protocol

from memberflow.membership.checks import Check
from memberflow.membership.failures import Failure
from memberflow.membership.model import ClusterStatus, Member
from memberflow.membership.policy import Policy
from memberflow.membership.preflight import is_down
from memberflow.membership.verdicts import Pass, Refuse, Warn, foreign_learners


@dataclass(frozen=True)
class PlannedChange:
    """One change on the way to the list."""

    operation: Literal["join", "replace", "remove"]
    #: The member that names the change: the name of the new member, or the hex ID of a member that only leaves.
    member: str
    #: The hex ID of the member that leaves. Empty for a join.
    old: str
    #: The change and the reason for it, for a person.
    what: str
    why: str = ""


@dataclass(frozen=True)
class ChangePlan:
    """The way from the members as they are to those of the list."""

    #: The changes that are left, in their order. Empty when the members are as listed.
    steps: tuple[PlannedChange, ...]
    #: A refusal among them means that the list cannot be reached.
    checks: tuple[Check, ...]


def compare(
    status: ClusterStatus,
    wanted: Sequence[MemberSpec],
    policy: Policy,
    *,
    prune: bool,
) -> ChangePlan:
    """The changes that are left, the first one first. `prune`: members that are not in the list leave."""
    compared = MemberDiff(status, wanted, policy)
    checks = (_summary(compared, prune=prune), *_other_names(compared))
    moves = in_order(status, find_moves(compared)) if prune else [Move(new, None) for new in compared.new]
    learners = [member for member in compared.others if member.is_learner and prune]
    leaving = [*(move.old for move in moves if move.old), *learners]
    if (
        refused := _several(compared)
        or _twice(compared)
        or _taken(compared, leaving)
        or _few_voters(compared, moves, policy)
        or _lives_elsewhere(compared, moves)
    ):
        return ChangePlan((), (*checks, refused))
    steps = [
        *(_join(each, "it is a learner of the list") for each in compared.unfinished),
        *(_remove(member, "a learner that is not in the list takes the learner slot") for member in learners),
        *(_step(status, move) for move in moves),
    ]
    return ChangePlan(tuple(steps), checks)


# ---- steps ----


def _step(status: ClusterStatus, move: Move) -> PlannedChange:
    if move.new is None:
        assert move.old
        return _remove(move.old, _why_now(status, move.old))
    if move.old is None:
        return _join(move.new)
    what = f"{move.new.name} replaces {move.old.label}"
    return PlannedChange("replace", move.new.name, move.old.id, what, _why_now(status, move.old))


def _join(new: MemberSpec, why: str = "") -> PlannedChange:
    return PlannedChange("join", new.name, "", f"{new.name} joins", why)


def _remove(member: Member, why: str) -> PlannedChange:
    return PlannedChange("remove", member.id, member.id, f"{member.label} leaves", why)


def _why_now(status: ClusterStatus, old: Member) -> str:
    if is_down(status, old):
        return "it is down"
    if old.id in status.corrupt:
        return "its data is corrupt"
    return "the leader goes last" if old.id == status.leader else ""


# ---- checks ----


def _summary(compared: MemberDiff, *, prune: bool) -> Check:
    missing = [each.name for each in (*compared.unfinished, *compared.new)]
    told = f"{len(compared.kept)} of {len(compared.wanted)} members are as listed"
    if missing:
        told += f"; not yet: {', '.join(missing)}"
    if not compared.others:
        return Check("list", Pass(told))
    others = ", ".join(member.label for member in compared.others)
    told += f"; not in the list, and {'to leave' if prune else 'left alone'}: {others}"
    return Check("list", Pass(told, "" if prune else "with --prune they leave"))


def _other_names(compared: MemberDiff) -> Iterable[Check]:
    """Warns of members with another name than in the list. A name is only a label that a member published."""
    for each, member in compared.kept:
        if member.name not in ("", each.name):
            evidence = f"{each.name} is in the cluster as {member.label}"
            hint = f"if the machine was installed anew, `memberflow replace` {member.id} by {each.name}"
            yield Check("name", Warn(evidence, hint))


def _taken(compared: MemberDiff, leaving: Collection[Member]) -> Check | None:
    """Refuses a new member with the name of a member that stays."""
    for new in compared.new:
        if owner := next((m for m in namesakes(new, compared.status.members) if m not in leaving), None):
            evidence = f"the name {new.name} belongs to member {owner.label} at {', '.join(owner.peer_urls)}"
            hint = "correct the list"
            if owner in compared.others:
                hint += ". If the machine is a new one, stop etcd on the old one, and use --prune"
            return Check("list", Refuse(f"{evidence}, which stays", hint, Failure.NAME_CONFLICT))
    return None


def _lives_elsewhere(compared: MemberDiff, moves: list[Move]) -> Check | None:
    """Refuses a new address for a member that lives at its old one: it may be a new machine, or a typing error."""
    for new, old in ((move.new, move.old) for move in moves):
        if new and old and new.name == old.name and not is_down(compared.status, old):
            listed, real = ", ".join(new.peer_urls), ", ".join(old.peer_urls)
            operation = "may live" if old.id in compared.status.unknown_voters else "lives"
            evidence = f"{new.name} is listed at {listed}, and member {old.label} {operation} at {real}"
            hint = f"correct the address in the list. If {listed} is a new machine, stop etcd on the old one first"
            return Check("list", Refuse(evidence, hint, Failure.NAME_CONFLICT))
    return None


def _several(compared: MemberDiff) -> Check | None:
    """Refuses one member of the list with the peer URLs of several members."""
    for each in compared.wanted:
        if len(members := compared.status.with_peer_urls(each.peer_urls)) > 1:
            evidence = f"{each.name} is at the peer URLs of {' and '.join(m.label for m in members)}"
            hint = "write the peer URLs of one member, as etcd has them"
            return Check("list", Refuse(evidence, hint, Failure.PEER_URL_CONFLICT))
    return None


def _twice(compared: MemberDiff) -> Check | None:
    """Refuses two members of the list with the peer URLs of one member."""
    for number, (first, member) in enumerate(compared.found):
        second = next((each for each, other in compared.found[number + 1 :] if member and other == member), None)
        if member and second:
            evidence = f"{first.name} and {second.name} are both at the peer URLs of member {member.label}"
            return Check("list", Refuse(evidence, "list that member once", Failure.PEER_URL_CONFLICT))
    return None


def _few_voters(compared: MemberDiff, moves: list[Move], policy: Policy) -> Check | None:
    """Refuses a list that would end with too few voters. Otherwise only its last removal would be refused."""
    final = len(compared.wanted) - sum(member.is_learner for _, member in compared.kept)
    if final >= policy.min_voters or all(move.new for move in moves):
        return None
    voters = len(compared.status.voters)
    evidence = f"{voters} voters would become {final}, and min_voters is {policy.min_voters}"
    hint = "list more members. To have fewer, remove them one by one with `memberflow remove --force`"
    return Check("list", Refuse(evidence, hint, Failure.TOO_FEW_VOTERS))


# ---- who comes, who goes, and in which order ----


class MemberSpec(Protocol):
    """A member of the list."""

    @property
    def name(self) -> str:
        """Its name."""

    @property
    def peer_urls(self) -> tuple[str, ...]:
        """Its peer URLs."""


@dataclass(frozen=True)
class Move:
    """A member of the list that comes, a voter that goes, or both in one change."""

    new: MemberSpec | None
    old: Member | None


class MemberDiff:
    """The members of a cluster beside those of the list. A member is known by its peer URLs, and not by its name."""

    def __init__(self, status: ClusterStatus, wanted: Sequence[MemberSpec], policy: Policy) -> None:
        self.status = status
        self.wanted = wanted
        self.policy = policy
        self.found = [(each, next(iter(status.with_peer_urls(each.peer_urls)), None)) for each in wanted]
        unknown = foreign_learners(status.members, policy)
        self.kept = [(each, member) for each, member in self.found if member and member not in unknown]
        #: Members of the list that are learners, or voters that never started. Their joins are not finished.
        begun = (*unknown, *(m for m in status.voters if not m.name))
        self.unfinished = [each for each, member in self.found if member in begun]
        self.new = [each for each, member in self.found if member is None]
        listed = [member for _, member in self.found]
        #: Learners that the policy knows stay as they are, whether they are listed or not.
        self.others = [m for m in (*status.voters, *unknown) if m not in listed]


def find_moves(compared: MemberDiff) -> list[Move]:
    """New members take the places of voters that leave. The rest of them only join, or only leave."""
    status = compared.status
    leaving = _leader_last(status, [m for m in compared.others if not m.is_learner])
    # Older versions of etcd add no member while another one is down. So all of them but one only leave.
    down = [m for m in leaving if is_down(status, m)]
    dead = down[: max(0, min(len(down) - 1, len(status.voters) - compared.policy.min_voters))]
    leaving = [m for m in leaving if m not in dead]
    places: dict[str, Member] = {}
    for new in compared.new:
        if owners := namesakes(new, leaving):
            places[new.name] = owners[0]
            leaving.remove(owners[0])
    for new in compared.new:
        if new.name not in places and leaving:
            places[new.name] = leaving.pop(0)
    return [
        *(Move(new, places.get(new.name)) for new in compared.new),
        *(Move(None, old) for old in (*dead, *leaving)),
    ]


def _leader_last(status: ClusterStatus, voters: Iterable[Member]) -> list[Member]:
    return sorted(voters, key=lambda m: _rank(status, m))


def namesakes(new: MemberSpec, members: Iterable[Member]) -> list[Member]:
    """The members with the name of the new one, without those that have left."""
    return [m for m in members if m.name == new.name and not m.is_zombie]


def in_order(status: ClusterStatus, moves: list[Move]) -> list[Move]:
    """
    The moves in the order in which they are made.

    Voters that are down or corrupt leave first, since an add may be refused while they are there. Of these, the voters
    without a successor go first. Then come members that only join. The leader leaves last, so leadership moves once.
    A move that needs the name of another voter comes after the move of that voter.
    """

    def place(move: Move) -> tuple[bool, int, bool]:
        rank = _rank(status, move.old)
        return _is_blocked(status, move), rank, (move.new is None) == bool(rank)

    return sorted(moves, key=place)


def _rank(status: ClusterStatus, old: Member | None) -> int:
    if old is None:
        return 1
    if is_down(status, old) or old.id in status.corrupt:
        return 0
    return 3 if old.id == status.leader else 2


def _is_blocked(status: ClusterStatus, move: Move) -> bool:
    return bool(move.new and namesakes(move.new, (m for m in status.voters if m != move.old)))
