"""The clocks of a change. The waits keep most of them, and see fifteen seconds pass in one here."""

from __future__ import annotations

from support.fake_etcd.scenarios import failure, url


async def test_start_timeout(make_scenario):
    """From the add on. Then its learner is removed."""
    made = make_scenario(3, start_timeout="15s")
    error, end = await failure(await made.join())
    assert (error, end.outcome) == ("StartTimeout", "rolled-back")
    assert "did not start within start_timeout (15s)" in end.reason
    assert made.applied == ["add", "remove"]


async def test_join_timeout(make_scenario):
    """A learner that started and never answers. Temporal itself ends the wait, by its own clock."""
    made = make_scenario(3, change_timeout="3s")
    made.cluster.on_added = lambda member: setattr(member, "name", "etcd-9")
    error, end = await failure(await made.join())
    assert (error, end.outcome) == ("ChangeTimeout", "rolled-back")
    assert "and still waits for: the learner does not answer" in end.reason
    assert 3 <= end.seconds["total"] < 30
    assert made.applied == ["add", "remove"]


async def test_join_timeout_counts_while_others_hold_the_slot(make_scenario):
    """The learner of others never goes: the join ends, and touches nothing."""
    made = make_scenario(3, change_timeout="3s")
    made.cluster.add_learner((url("foreign"),))
    error, end = await failure(await made.join())
    assert (error, end.outcome, made.applied) == ("ChangeTimeout", "failed", ["add"])


async def test_stall_timeout(make_scenario):
    """Where its progress can be seen, and there is none."""
    made = make_scenario(3, stall_timeout="15s")

    def on_added(member):
        made.cluster.start(member.id, "etcd-9")
        made.cluster.sync = lambda: setattr(member, "match", 10)

    made.cluster.on_added = on_added
    error, end = await failure(await made.join())
    assert (error, end.outcome) == ("LearnerStalled", "rolled-back")
    assert "no progress for" in end.reason
    assert made.applied == ["add", "remove"]


async def test_a_link_that_nobody_mends(make_scenario):
    """The learner has caught up, and a port stays closed: that is no wait for two hours with the turn."""
    made = make_scenario(3, stall_timeout="15s")
    others = [member_id for member_id in made.cluster.members if member_id != made.cluster.leader]

    def on_added(member):
        made.cluster.start(member.id, "etcd-9")
        pairs = {(member.id, other) for other in others}
        made.cluster.disconnected = pairs | {(other, new) for new, other in pairs}

    made.cluster.on_added = on_added
    error, end = await failure(await made.join())
    assert (error, end.outcome) == ("LearnerStalled", "rolled-back")
    assert "etcd-9 don't reach each other: open port 2380 between" in end.reason
    assert made.applied == ["add", "remove"]


async def test_foreign_learner_timeout(make_scenario):
    """It is named, and left alone."""
    made = make_scenario(3, foreign_learner_timeout="15s")
    made.cluster.add_learner((url("foreign"),))
    error, end = await failure(await made.join())
    assert (error, end.outcome, made.applied) == ("ForeignLearner", "failed", ["add"])
    assert url("foreign") in end.reason
    assert f"`memberflow remove {made.name} {made.added().id}` takes it out" in end.reason
