"""The promises of docs/design.md, held against what is there after a change."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import combinations
from typing import Any

from memberflow.local.etcd_cluster import LocalMember
from support.harness.relay import RecordedRequest

DONE = ("promoted", "already-voter", "removed", "already-removed", "replaced")
UNDONE = ("cancelled", "rolled-back", "refused")
# What a failed replace says of its halves, and whether the new and the old member are in the list then.
HALVES = {"old removed, new not joined": (False, False), "new joined, old not removed": (True, True)}
# The exit code of a command that waited for the end, by its outcome.
EXIT_CODES = {**dict.fromkeys(DONE, 0), "cancelled": 1, "rolled-back": 1, "failed": 1, "refused": 5}


@dataclass(frozen=True)
class Members:
    """The member list at one moment."""

    #: `voter` or `learner` by member ID.
    roles: dict[str, str]
    #: Member IDs by peer URL.
    ids: dict[str, str]

    @classmethod
    def of(cls, rows: list[Any]) -> Members:
        return cls(
            {f"{row.ID:x}": "learner" if row.isLearner else "voter" for row in rows},
            {url: f"{row.ID:x}" for row in rows for url in row.peerURLs},
        )

    @property
    def learners(self) -> list[str]:
        return [member_id for member_id, role in self.roles.items() if role == "learner"]

    def role(self, member: LocalMember | None) -> str:
        """Empty when it is no member."""
        return self.roles.get(self.ids.get(member.peer_url, ""), "") if member else ""


@dataclass(frozen=True)
class Reported:
    """One change: who was to come and to go, and what its command said at its end."""

    code: int
    answer: dict[str, Any]
    new: LocalMember | None
    #: The ID of the member that was to go; empty in a join.
    old: str

    @property
    def outcome(self) -> str:
        return str(self.answer.get("outcome", ""))

    @property
    def leaves_learner(self) -> bool:
        """Whether it says itself that a learner stays: an earlier run added it, and was ended or reset from outside."""
        told = (str(self.answer.get("reason")), *self.answer.get("warnings", ()))
        return any("stays if the join fails" in each or "this change was reset, and" in each for each in told)

    @property
    def in_doubt(self) -> bool:
        """Whether it says itself that an effect may still come."""
        return bool(self.answer.get("in_doubt"))


def violations(
    reported: Reported, at_end: Members, later: Members, calls: list[RecordedRequest], runs: int = 1
) -> Iterator[str]:
    """
    What is wrong, each in a sentence.

    `later`: the list after all troubles were over. `runs`: how often the operator has asked for a change.
    """
    outcome = reported.outcome
    if EXIT_CODES.get(outcome) != reported.code:
        yield f"exit code {reported.code} with outcome {outcome!r}"
    if reported.in_doubt:
        return
    for moment, members in (("at the end", at_end), ("later", later)):
        yield from (f"{wrong} {moment}" for wrong in _untrue(reported, members))
    yield from _twice(calls, runs)


def _untrue(reported: Reported, members: Members) -> Iterator[str]:
    """Reported is not what is."""
    new, is_old_in = members.role(reported.new), reported.old in members.roles
    if new == "learner" and reported.leaves_learner:
        new = ""
    if new == "learner":
        yield "its learner is left"
    if reported.outcome in DONE:
        if reported.new and new != "voter":
            yield f"{reported.outcome}, but the new member is no voter"
        if reported.new and members.ids.get(reported.new.peer_url) != reported.answer.get("member_id"):
            yield f"{reported.outcome}, but with another ID"
        if reported.old and is_old_in:
            yield f"{reported.outcome}, but the old member is in the list"
    for half, (is_new_in, is_old) in HALVES.items():
        if half in str(reported.answer.get("reason")) and (bool(new), is_old_in) != (is_new_in, is_old):
            yield f"{half}, but new is {new or 'no member'} and old is {'in' if is_old_in else 'gone'}"
    if reported.outcome in UNDONE:
        if new:
            yield f"{reported.outcome}, but the new member is a {new}"
        if reported.old and not is_old_in:
            yield f"{reported.outcome}, but the old member is gone"


def at_once(calls: list[RecordedRequest], member: str) -> Iterator[str]:
    """
    Calls of two changes that were under way at the same time.

    `member`: the peer URL or the ID of the member that one of the two is about.
    """
    acts = sorted((call for call in calls if call.method != "MoveLeader"), key=lambda call: call.at)
    ids = {call.member_id for call in acts if call.subject == member} - {""}
    its = [call.subject == member or call.member_id in ids for call in acts]
    for (first, one), (second, other) in combinations(zip(acts, its, strict=True), 2):
        if one != other and (first.ended is None or first.ended > second.at):
            yield f"{second.method} was sent {second.at - first.at:.1f} s after {first.method}, which was under way"


def _twice(calls: list[RecordedRequest], runs: int) -> Iterator[str]:
    """
    etcd answered OK to the same act for the same member more than once.

    Each run may add at the same peer URL: the run before it may have taken its learner back.
    """
    done = [(call.method, call.subject) for call in calls if call.code == "OK" and call.method != "MoveLeader"]
    for method, subject in sorted(set(done)):
        if done.count((method, subject)) > (runs if method == "MemberAdd" else 1):
            yield f"{method} of {subject} took effect {done.count((method, subject))} times"
