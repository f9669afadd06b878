"""`make chaos` notices a broken promise, and draws the same from the same seed."""

from __future__ import annotations

from pathlib import Path

import pytest

from memberflow.local.etcd_cluster import LocalMember
from support.harness.relay import RecordedRequest
from tools.chaos.guarantees import ChangeReport, MemberList, overlapping_requests, violations
from tools.chaos.plan import generate_steps

NEW = LocalMember("new", Path("etcd"), Path("new"), client_port=1, peer_port=2)
BEFORE = MemberList({"1": "voter"}, {"http://1": "1"})
LEARNER = MemberList({"1": "voter", "9": "learner"}, {"http://1": "1", NEW.peer_url: "9"})
VOTER = MemberList({"1": "voter", "9": "voter"}, {"http://1": "1", NEW.peer_url: "9"})
REPLACED = MemberList({"9": "voter"}, {NEW.peer_url: "9"})
ADD = RecordedRequest("MemberAdd", code="OK", subject=NEW.peer_url)
ADOPTED = {"warnings": ["member 9 was not added by this change"], "warning_codes": ["DoneByOthers"]}


def join(outcome, code=0, **answer):
    return ChangeReport(code, {"outcome": outcome, "member_id": "9", **answer}, NEW, "")


def replace(reason):
    return ChangeReport(1, {"outcome": "failed", "reason": reason}, NEW, "1")


REMOVAL = ChangeReport(1, {"outcome": "cancelled"}, None, "1")


@pytest.mark.parametrize(
    ("reported", "at_end", "later", "calls", "told"),
    [
        (join("promoted"), VOTER, VOTER, [ADD], []),
        (
            join("promoted"),
            LEARNER,
            VOTER,
            [],
            ["a learner was left behind", "promoted, but the new member is not a voter"],
        ),
        (join("promoted", member_id="8"), VOTER, VOTER, [], ["promoted, but the new member has a different ID"] * 2),
        (join("promoted", code=1), VOTER, VOTER, [], ["exit code 1 with outcome 'promoted'"]),
        (join("cancelled", code=1), BEFORE, BEFORE, [], []),
        (join("cancelled", code=1), BEFORE, VOTER, [], ["cancelled, but the new member is a voter"]),
        (join("failed", code=1), BEFORE, LEARNER, [], ["a learner was left behind"]),
        (join("failed", code=1, in_doubt=["it may come"]), BEFORE, LEARNER, [], []),
        (join("cancelled", code=1, **ADOPTED), LEARNER, LEARNER, [], []),
        (join("failed", code=1, failure="WasReset"), LEARNER, LEARNER, [], []),
        (REMOVAL, BEFORE, REPLACED, [], ["cancelled, but the old member is gone"]),
        (
            ChangeReport(0, {"outcome": "removed"}, None, "1"),
            BEFORE,
            REPLACED,
            [],
            ["removed, but the old member is still listed"],
        ),
        (replace("new has joined, but old was not removed: cancelled"), VOTER, VOTER, [], []),
        (
            replace("new has joined, but old was not removed: cancelled"),
            VOTER,
            REPLACED,
            [],
            ["the member list contradicts 'new has joined"],
        ),
        (
            replace("old was removed, but new has not joined: timed out"),
            BEFORE,
            BEFORE,
            [],
            ["the member list contradicts 'old was removed"] * 2,
        ),
        (join("promoted"), VOTER, VOTER, [ADD, ADD], ["MemberAdd of http://127.0.0.1:2 took effect 2 times"]),
    ],
)
def test_a_broken_promise_is_told(reported, at_end, later, calls, told):
    """Once for each moment in which it is broken."""
    found = list(violations(reported, at_end, later, calls))
    assert len(found) == len(told)
    assert all(line.startswith(start) for line, start in zip(found, told, strict=True)), found


@pytest.mark.parametrize(("adds", "broken"), [(2, 0), (3, 1)])
def test_a_second_run_adds_once_more(adds, broken):
    """The first run was deleted as it took its learner back."""
    assert len(list(violations(join("rolled-back", code=1), BEFORE, BEFORE, [ADD] * adds, runs=2))) == broken


@pytest.mark.parametrize(
    ("ended", "found"), [(4.0, []), (6.0, ["MemberRemove was sent 3.0 s after MemberAdd, which was still in flight"])]
)
def test_two_changes_at_once_are_told(ended, found):
    """Calls of the same change may overlap: a lost answer is still waited for."""
    its = [RecordedRequest("MemberAdd", 2.0, subject=NEW.peer_url, member_id="9", ended=ended)]
    its.append(RecordedRequest("MemberPromote", 3.0, subject="9", member_id="9", ended=3.1))
    another = RecordedRequest("MemberRemove", 5.0, subject="1", member_id="1", ended=5.1)
    assert list(overlapping_requests([*its, another], NEW.peer_url)) == found


def test_the_same_seed_draws_the_same():
    """Another seed draws something else."""
    assert list(generate_steps(1, 20)) == list(generate_steps(1, 20)) != list(generate_steps(2, 20))
