"""The fault table of the removal: its calls are spoilt, the member goes, and nothing takes effect twice."""

from __future__ import annotations

import pytest
from removal_cases import ONCE, ONCE_OR_TWICE, RemovalCase, run_removal_case

from support.faults.crashes import leader_killed
from support.faults.join_faults import inject_faults
from support.harness.core import LOOSE, Cluster, dead_follower, follower
from support.harness.relay import Fault

TABLE = [
    RemovalCase("no trouble"),
    RemovalCase("refused on the way", inject_faults(Fault("MemberRemove", "refuse"))),
    RemovalCase("a dead member of three", target=dead_follower, policy={"min_voters": 2}),
    RemovalCase("lost answer to the move", inject_faults(Fault("MoveLeader", "lose")), Cluster.leader, moves=ONCE),
    # Five, so that the cluster can spare both. Where the lead falls to the very member that goes, it is moved away.
    RemovalCase(
        "leader killed as the removal arrives",
        leader_killed("MemberRemove"),
        size=5,
        removes=ONCE_OR_TWICE,
        moves=(0, 1),
        first_request_fails=True,
    ),
]


@pytest.mark.parametrize("row", TABLE, ids=lambda row: row.description)
def test_removal(harness, row):
    """It goes through, under load; `remove_in_trouble` says what that means."""
    run_removal_case(harness, row)


def test_a_full_member_leaves_no_alarm_behind(harness):
    """etcd keeps the alarm of a member that left, and takes no writes. `status` says so first, while it is there."""
    cluster = harness.cluster(fresh=True)
    cluster.policy = LOOSE
    full = follower(cluster)
    cluster.set_alarm(cluster.id_of(full), "NOSPACE")
    told = harness.run("status", cluster.name).stdout
    assert (cluster.accepts_writes(), "No write goes through!" in told.splitlines()[0]) == (False, True), told
    end = cluster.remove(full.name).wait()
    assert (end.code, end.json["outcome"]) == (0, "removed"), end
    assert any("NOSPACE, which is lifted" in warning for warning in end.json["warnings"]), end
    assert cluster.accepts_writes()
