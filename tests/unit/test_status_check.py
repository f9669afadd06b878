"""Tests for the rule of `memberflow status --check`."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest
from status_builders import NEW_ID, cluster, learner, member_status

from memberflow.membership.model.status import Alarm
from memberflow.membership.reasons.codes import Code
from memberflow.membership.rules.healthy import find_health_problem
from memberflow.membership.rules.stop import StopRequest


def checked(voters=3, *extra, **changes):
    """Return a status in which the health check has covered every voter."""
    return cluster(voters, *extra, **{"revisions": {str(n): 7 for n in range(1, voters + 1)}, **changes})


CHECK = StopRequest("prod", (), timedelta(seconds=30))
ALARMED = {i: member_status(i, alarms=[Alarm("2", "NOSPACE")]) for i in "123"}
CASES = {
    "healthy": (checked(), None),
    "learner that has not started": (checked(3, learner("")), None),
    "disconnected learner": (checked(3, learner(), disconnected=(("1", NEW_ID), (NEW_ID, "1"))), None),
    "sole voter without metrics": (checked(1, without_metrics=("1",)), None),
    "one of five down": (checked(5, down=("5",)), Code.VOTER_DOWN),
    "up via leader": (checked(down=("3",), up_via_leader=("3",)), Code.VOTER_UNREACHABLE),
    "unknown": (checked(down=("3",), unknown_voters=("3",)), Code.VOTER_UNREACHABLE),
    "stalled": (checked(stalled=("3",)), Code.MEMBER_STALLED),
    "diverged": (checked(revision_conflicts=(("3", "1"), ("3", "2"))), Code.VOTERS_DIVERGED),
    "not compared": (checked(revisions={"1": 7, "2": 7}), Code.CHECKING_STATUS),
    "no health check": (replace(checked(), health=None), Code.CHECKING_STATUS),
    "no leader": (checked(leader=""), Code.NO_LEADER),
    "member lists differ": (checked(list_conflicts=("etcd-2 lists 4",)), Code.MEMBER_LISTS_DIFFER),
    "alarm": (checked(statuses=ALARMED), Code.ALARM_ACTIVE),
    "partitioned": (checked(disconnected=(("2", "3"), ("3", "2"))), Code.PEERS_DISCONNECTED),
    "moved": (checked(disconnected=(("1", "3"), ("2", "3"))), Code.PEERS_DISCONNECTED),
    "one of five just started": (checked(5, uptimes={"1": 99.0, "5": 12.0}), Code.VOTER_RECENTLY_STARTED),
    "sole voter just started": (checked(1, uptimes={"1": 12.0}), Code.VOTER_RECENTLY_STARTED),
    "learner just started": (checked(3, learner(), uptimes={"1": 30.0, NEW_ID: 1.0}), None),
    "no metrics": (checked(without_metrics=("3",)), Code.PEER_CONNECTIVITY_UNKNOWN),
    "no connectivity check": (replace(checked(), connectivity=None), Code.PEER_CONNECTIVITY_UNKNOWN),
}


@pytest.mark.parametrize(("status", "code"), CASES.values(), ids=CASES)
def test_check_passes_only_on_evidence(status, code):
    """--assume-connected excuses nothing but unknown connections."""
    assert getattr(find_health_problem(status, CHECK), "code", None) == code
    problem = find_health_problem(status, replace(CHECK, assume_connected=True))
    assert getattr(problem, "code", None) == (None if code == Code.PEER_CONNECTIVITY_UNKNOWN else code)
