"""Tests that `make chaos` detects violated guarantees, and that its plans are reproducible."""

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


def join(outcome, code=0, **fields):
    return ChangeReport(code, {"outcome": outcome, "member_id": "9", **fields}, NEW, "")


def replace(reason):
    return ChangeReport(1, {"outcome": "failed", "reason": reason}, NEW, "1")


def in_doubt(steps):
    description = f"the {steps} request may still take effect: a (1) may have received it and is unresponsive"
    return ChangeReport(1, {"outcome": "failed", "in_doubt": [description]}, NEW, "1")


REMOVAL = ChangeReport(1, {"outcome": "cancelled"}, None, "1")


@pytest.mark.parametrize(
    ("report", "at_exit", "after_healing", "requests", "expected"),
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
        (in_doubt("add"), BEFORE, LEARNER, [], []),
        (in_doubt("add"), LEARNER, LEARNER, [], ["the add request is reported as in doubt"]),
        (in_doubt("add"), BEFORE, BEFORE, [ADD, ADD], ["MemberAdd of http://127.0.0.1:2 took effect 2 times"]),
        (in_doubt("add and promote"), LEARNER, VOTER, [], []),
        (in_doubt("promote"), VOTER, VOTER, [], ["the promote request is reported as in doubt"]),
        (in_doubt("rollback"), BEFORE, BEFORE, [], ["the rollback request is reported as in doubt"]),
        (in_doubt("remove"), VOTER, REPLACED, [], []),
        (in_doubt("remove"), REPLACED, REPLACED, [], ["the remove request is reported as in doubt"]),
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
def test_violations_are_reported(report, at_exit, after_healing, requests, expected):
    """A violation is reported once for each member list that shows it."""
    actual = list(violations(report, at_exit, after_healing, requests))
    assert len(actual) == len(expected)
    assert all(line.startswith(prefix) for line, prefix in zip(actual, expected, strict=True)), actual


@pytest.mark.parametrize(("adds", "violation_count"), [(2, 0), (3, 1)])
def test_each_run_may_add_learner_once(adds, violation_count):
    """The first run may have been deleted while it was rolling back its learner."""
    assert len(list(violations(join("rolled-back", code=1), BEFORE, BEFORE, [ADD] * adds, runs=2))) == violation_count


@pytest.mark.parametrize(
    ("ended", "expected"),
    [(4.0, []), (6.0, ["MemberRemove was sent 3.0 s after MemberAdd, which was still in flight"])],
)
def test_overlapping_requests_of_two_changes_are_reported(ended, expected):
    """Requests of the same change may overlap, because a lost response may still be awaited."""
    join_requests = [RecordedRequest("MemberAdd", 2.0, subject=NEW.peer_url, member_id="9", ended=ended)]
    join_requests.append(RecordedRequest("MemberPromote", 3.0, subject="9", member_id="9", ended=3.1))
    removal_request = RecordedRequest("MemberRemove", 5.0, subject="1", member_id="1", ended=5.1)
    assert list(overlapping_requests([*join_requests, removal_request], NEW.peer_url)) == expected


def test_same_seed_generates_same_steps():
    assert list(generate_steps(1, 20)) == list(generate_steps(1, 20)) != list(generate_steps(2, 20))
