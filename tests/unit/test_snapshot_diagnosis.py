"""Why a snapshot does not arrive, from the leader's count of failures and from the time."""

from __future__ import annotations

from status_builders import NEW_ID, cluster, context, learner

from activities.waits import SnapshotDiagnosis
from memberflow.membership.model import RaftProgress
from memberflow.membership.verdicts import Wait

RECEIVES = Wait("the learner receives a snapshot", phase="receiving snapshot")


class Leader:
    """It has failed to send so many snapshots."""

    def __init__(self, failures=0):
        self.failures = failures

    def failed_snapshot_sends(self, member_id):
        return self.failures


def look(state="StateSnapshot"):
    status = cluster(3, learner(name=""))
    return cluster(3, learner(name=""), progress={**status.progress, NEW_ID: RaftProgress(0, state)})


def test_a_count_that_grows_is_the_reason():
    """It begins anew with each leader, so an old number is none. It passes once no snapshot fails any more."""
    sending, leader = SnapshotDiagnosis(context(NEW_ID)), Leader(28)
    assert sending.explain(leader, look(), 0, 0, RECEIVES) == RECEIVES
    leader.failures = 43
    told = sending.explain(leader, look(), 5, 5, RECEIVES)
    assert told.stuck
    assert told.message == (
        "the leader failed to send the snapshot 43 times: does etcd-1 reach http://10.0.0.9:2380, also with large "
        "packets (MTU)? Is there room on the disk of etcd-9?"
    )
    assert sending.explain(leader, look("StateReplicate"), 6, 6, RECEIVES) == RECEIVES
    assert sending.explain(leader, look(), 40, 40, RECEIVES) == RECEIVES


def test_a_learner_that_ends_in_the_middle():
    """Again and again, minutes apart: most likely systemd, which is told while the next snapshot is on its way."""
    sending, leader = SnapshotDiagnosis(context(NEW_ID)), Leader()
    told = {}
    for now in range(0, 300, 5):
        leader.failures = now // 100
        told[now] = sending.explain(leader, look(), now, now, RECEIVES).message
    assert told[100].startswith("the leader failed to send the snapshot once: ")
    assert told[200].startswith("etcd-9 ends in the middle of its snapshot, every 100 s. systemd kills")
    assert "TimeoutStartSec=infinity" in told[295]


def test_a_path_that_swallows_large_packets():
    """Nothing is counted there, and a slow snapshot looks the same. So it is only said, and the stall clock rests."""
    sending = SnapshotDiagnosis(context(NEW_ID))
    assert sending.explain(Leader(), look(), 59, 59, RECEIVES) == RECEIVES
    told = sending.explain(Leader(), look(), 61, 61, RECEIVES)
    assert told.message.endswith(": the path from etcd-1 to etcd-9 may swallow large packets (MTU)")
    assert not told.stuck
