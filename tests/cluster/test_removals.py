"""The fault table of the removal: its calls are spoilt, the member goes, and nothing takes effect twice."""

from __future__ import annotations

import pytest
from one_removal import ONCE, ONCE_OR_TWICE, Row, remove_in_trouble

from support.faults.deaths import leader_killed
from support.faults.troubles import spoil
from support.harness.lab import LOOSE, Cluster, dead_follower, follower
from support.harness.relay import Fault

TABLE = [
    Row("no trouble"),
    Row("refused on the way", spoil(Fault("MemberRemove", "refuse"))),
    Row("a dead member of three", target=dead_follower, policy={"min_voters": 2}),
    Row("lost answer to the move", spoil(Fault("MoveLeader", "lose")), Cluster.leader, moves=ONCE),
    # Five, so that the cluster can spare both. Where the lead falls to the very member that goes, it is moved away.
    Row(
        "leader killed as the removal arrives",
        leader_killed("MemberRemove"),
        size=5,
        removes=ONCE_OR_TWICE,
        moves=(0, 1),
        spoilt=True,
    ),
]


@pytest.mark.parametrize("row", TABLE, ids=lambda row: row.trouble)
def test_removal(lab, row):
    """It goes through, under load; `remove_in_trouble` says what that means."""
    remove_in_trouble(lab, row)


def test_a_full_member_leaves_no_alarm_behind(lab):
    """etcd keeps the alarm of a member that left, and takes no writes. `status` says so first, while it is there."""
    cluster = lab.cluster(fresh=True)
    cluster.policy = LOOSE
    full = follower(cluster)
    cluster.set_alarm(cluster.id_of(full), "NOSPACE")
    told = lab.run("status", cluster.name).stdout
    assert (cluster.takes_writes(), "No write goes through!" in told.splitlines()[0]) == (False, True), told
    end = cluster.remove(full.name).wait()
    assert (end.code, end.answer["outcome"]) == (0, "removed"), end
    assert any("NOSPACE, which is lifted" in warning for warning in end.answer["warnings"]), end
    assert cluster.takes_writes()
