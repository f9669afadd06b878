"""Whatever dies in the middle of a join, the join ends, and nothing takes effect twice."""

from __future__ import annotations

import signal

from support.checks.postconditions import Baseline
from support.faults.crashes import leader_stopped_mid_request
from support.harness.core import eventually
from support.harness.relay import Fault

# Seconds within which a change goes on after its worker was killed and started again, on a slow machine too.
GOES_ON_WITHIN = 90


def test_worker_stopped_in_order(harness):
    """SIGTERM lets a promote under way end; the next worker goes on, and the promote is not sent again."""
    cluster = harness.cluster()
    before = Baseline(cluster)

    def stop_in_background():
        harness.worker.process.send(signal.SIGTERM)

    cluster.inject(Fault("MemberPromote", "delay", seconds=2, on_request=stop_in_background))
    join = cluster.join(cluster.new_member())
    join.start_member()
    assert harness.worker.process.wait(40) == 0
    before.assert_joined(join.new)
    harness.worker.start()
    end = join.wait(GOES_ON_WITHIN)
    assert (end.code, end.json["outcome"]) == (0, "promoted"), end
    assert cluster.counts() == (1, 1, 0)
    assert end.json["attempts"]["promote"] == 1
    before.assert_joined(join.new)


def test_leader_stopped_while_it_answers_the_promote(harness):
    """The call took effect. It is sent twice at most, and the member is a voter in the end."""
    cluster = harness.cluster(fresh=True)
    before = Baseline(cluster)
    new = cluster.new_member()
    leader_stopped_mid_request("MemberPromote")(cluster, new)
    join = cluster.join(new)
    join.start_member()
    end = join.wait(90)
    assert (end.code, end.json["outcome"]) == (0, "promoted"), end
    rows = {f"{r.ID:x}": "learner" if r.isLearner else "voter" for r in cluster.member_list(new)}
    assert {**before.roles, end.json["member_id"]: "voter"} == rows
    assert not cluster.unused_faults()
    assert not cluster.sent("MemberRemove")
    assert 1 <= len(cluster.sent("MemberPromote")) <= 2


def test_followers_frozen_while_the_promote_is_in_flight(harness):
    """It may commit long after its deadline: a cancel does not remove the member before that is known."""
    cluster = harness.cluster(fresh=True)
    before = Baseline(cluster)
    leader = cluster.leader()
    followers = [m for m in cluster.members if m is not leader]
    new = cluster.new_member()

    def freeze():
        for follower in followers:
            follower.freeze()

    cluster.relays[leader.name].inject(Fault("MemberPromote", "pass", on_request=freeze))
    join = cluster.join(new)
    join.start_member()
    workflow_id = cluster.workflow_id(new)
    eventually(lambda: "check_status" in harness.pending(workflow_id), "a look for its effect", 40)
    harness.cancel(workflow_id)
    for follower in followers:
        follower.thaw()
    end = join.wait(90)
    assert (end.code, end.json["outcome"]) == (0, "promoted"), end
    adds, promotes, removes = cluster.counts()
    assert (adds, removes) == (1, 0)
    assert promotes <= 2
    assert {**before.roles, end.json["member_id"]: "voter"} == cluster.roles()


def test_new_member_killed_as_the_promote_is_answered(harness):
    """It is a voter, nobody can verify it, and that is what is said."""
    cluster = harness.cluster()
    before = Baseline(cluster)
    new = cluster.new_member()
    cluster.inject(Fault("MemberPromote", "pass", on_response=new.kill))
    join = cluster.join(new)
    join.start_member()
    end = join.wait(60)
    assert (end.code, end.json["outcome"], end.json.get("verified")) == (0, "promoted", False), end
    assert "not verified" in " ".join(end.json["warnings"])
    assert cluster.counts() == (1, 1, 0)
    before.assert_joined(new)
