"""No request reaches a member once its MemberRemove has been sent, because etcd would panic (etcd#21966)."""

from __future__ import annotations

from support.harness.core import Cluster, LocalMember, assert_exits_cleanly, eventually, follower
from support.policies import LOOSE


def assert_not_queried_after_removal(cluster: Cluster, member: LocalMember) -> None:
    [removal] = [request for request in cluster.sent("MemberRemove") if request.code == "OK"]
    status_requests = [request for request in cluster.relays[member.name].calls if request.method == "Status"]
    assert [request for request in status_requests if request.at < removal.at], (
        "the status check before the removal must query the member"
    )
    assert not [request for request in status_requests if not request.ended or request.ended >= removal.at]


def test_removed_voter_is_not_queried(harness):
    """The removed voter exits cleanly by itself."""
    cluster = harness.cluster(fresh=True)
    cluster.policy = LOOSE
    target = follower(cluster)
    assert cluster.remove(target.name).wait().code == 0
    assert_not_queried_after_removal(cluster, target)
    assert_exits_cleanly(target)


def test_rolled_back_learner_is_not_queried(harness):
    """When the join is cancelled, its running learner exits cleanly by itself."""
    cluster = harness.cluster()
    join = cluster.join(cluster.new_member(), "--hold-before", "promote")
    join.start_member()
    eventually(lambda: harness.held(cluster.workflow_id(join.new)), "the join to wait for approval")
    result = harness.run("cancel", cluster.name, join.new.name, "--json")
    assert result.code == 0, result
    assert result.json["outcome"] == "cancelled", result
    assert cluster.counts() == (1, 0, 1)
    assert_not_queried_after_removal(cluster, join.new)
    assert_exits_cleanly(join.new)
