"""LockActivities: whatever happens to a holder, or to the turns themselves, no two changes overlap and every one ends."""

from __future__ import annotations

from support.checks.postconditions import Baseline, no_overlap
from support.harness.core import eventually


def waits_behind(harness, workflow_id):
    return "its turn behind" in harness.waiting_for(workflow_id)


def finish(joins):
    """Starts every member when its handover comes, and returns how the joins ended."""
    waiting = [join for join in joins if join.new.process is None]
    while waiting:
        ready = eventually(lambda: next((j for j in waiting if j.env_file.exists()), None), "the next handover", 150)
        waiting.remove(ready)
        ready.start_member()
        ready.wait_for_exit(150)
    return [join.wait(150) for join in joins]


def applied(cluster):
    """What etcd applied, in order: the method, and the member by ID. Refused adds are left out, of young links."""
    return [(call.method, call.member_id) for call in cluster.changes() if call.code == "OK"]


def one_by_one(cluster, *joins):
    """What that must be for these joins, in this order."""
    ids = [cluster.id_of(join.new) for join in joins]
    return [(method, member_id) for member_id in ids for method in ("MemberAdd", "MemberPromote")]


def test_holder_reset_from_outside(harness):
    """A reset is the same change: it keeps its turn, and what it did before is found done."""
    cluster = harness.cluster()
    before = Baseline(cluster)
    join = cluster.join(cluster.new_member())
    join.member_env()
    other = cluster.join(cluster.new_member())
    workflow_id = cluster.workflow_id(join.new)
    eventually(lambda: waits_behind(harness, cluster.workflow_id(other.new)), "the other to wait")
    harness.reset(workflow_id)
    join.start_member()
    ends = finish([join, other])
    assert [end.code for end in ends] == [0, 0], ends
    assert applied(cluster) == one_by_one(cluster, join, other)
    before.assert_joined(join.new, other.new)
    assert no_overlap(cluster.changes())


def test_the_learner_of_a_terminated_join(harness):
    """Another join names the two commands for it, and goes on once it is gone. The rest of its turn is over by then."""
    cluster = harness.cluster()
    before = Baseline(cluster)
    left = cluster.new_member()
    first = cluster.join(left)
    first.member_env()
    learner = cluster.id_of(left)
    harness.terminate(cluster.workflow_id(left))
    first.wait()
    other = cluster.join(cluster.new_member())
    told = eventually(
        lambda: (w := harness.waiting_for(cluster.workflow_id(other.new))) and learner in w and w, "its reason", 60
    )
    assert f"`memberflow remove {cluster.name} {learner}` takes it out" in told
    assert "goes on with it" in told
    assert harness.run("remove", cluster.name, learner).code == 0
    [end] = finish([other])
    assert (end.code, end.json["outcome"]) == (0, "promoted"), end
    assert applied(cluster) == [("MemberAdd", learner), ("MemberRemove", learner), *one_by_one(cluster, other)]
    before.assert_joined(other.new)


def test_a_turn_terminated_while_one_holds_and_two_wait(harness):
    """Nobody knows any more who held; the claims tell, after a rest in which late acts end."""
    cluster = harness.cluster()
    before = Baseline(cluster)
    joins = [cluster.join(cluster.new_member())]
    joins[0].member_env()
    for _ in range(2):
        joins.append(cluster.join(cluster.new_member()))
        eventually(lambda: waits_behind(harness, cluster.workflow_id(joins[-1].new)), "the next to wait")
    harness.terminate(cluster.lock_id)
    joins[0].start_member()
    ends = finish(joins)
    assert [end.code for end in ends] == [0, 0, 0], ends
    # The two that waited claim anew at the same moment: which of them comes first is theirs to say.
    assert applied(cluster) in (one_by_one(cluster, *joins), one_by_one(cluster, joins[0], joins[2], joins[1]))
    before.assert_joined(*(join.new for join in joins))
    assert no_overlap(cluster.changes())
