"""What looks like the work of a change, or like its member, and is not."""

from __future__ import annotations

import asyncio
from threading import Event

from temporalio import activity
from temporalio.api.enums.v1 import PendingActivityState

from memberflow.messages.requests import RemoveRequest, ReplaceRequest
from support.fake_etcd.scenarios import (
    LOOSE,
    after_status_check,
    assert_cancelled,
    failure,
    until,
    url,
    wait_for_stage,
    wait_until_queued,
    waiting_join,
)


async def test_a_removal_that_is_cancelled_while_its_act_looks(make_scenario):
    """The act learns of it right before its call, and sends nothing."""
    made = make_scenario(3, **LOOSE)
    looks, goes_on = Event(), Event()

    def then(_):
        if activity.info().activity_type == "remove_member":
            looks.set()
            goes_on.wait(30)

    after_status_check(made, then)
    removal = await made.start(RemoveRequest(cluster=made.name, member="etcd-3"))
    assert await asyncio.to_thread(looks.wait, 30)
    await removal.cancel()

    async def knows():
        pending = (await removal.describe()).raw_description.pending_activities
        return [p for p in pending if p.state == PendingActivityState.PENDING_ACTIVITY_STATE_CANCEL_REQUESTED]

    await until(knows, "Temporal to know that the act is not wanted")
    goes_on.set()
    await assert_cancelled(removal)
    assert made.applied == []


async def test_a_worker_that_dies_before_it_sends_the_add(make_scenario):
    """It had named no receiver. So a learner that comes meanwhile is somebody else's, and stays."""
    made = make_scenario(3, **LOOSE)
    dead, made.etcd._released = Event(), Event()

    def then(_):
        if activity.info().activity_type == "add_learner" and not dead.is_set():
            dead.set()
            made.etcd._crash_worker()

    after_status_check(made, then)
    join = await made.join()
    assert await asyncio.to_thread(dead.wait, 30)
    theirs = made.cluster.add_learner((url("etcd-9"),))
    await wait_for_stage(join, "sync")
    await join.cancel()
    await assert_cancelled(join)
    assert theirs.id in made.cluster.members
    made.etcd._released.set()


async def test_a_member_with_the_name_of_one_that_was_gone(make_scenario):
    """The replacement began without an old member, and takes none out."""
    made = make_scenario(3, **LOOSE)
    request = ReplaceRequest(
        cluster=made.name, old="etcd-7", name="etcd-9", peer_urls=(url("etcd-9"),), ignore_missing=True
    )
    replacement = await made.start(request)
    await wait_for_stage(replacement, "sync")
    made.added().is_learner = False  # somebody promotes it before its start
    made.auto_start_learner_as("etcd-7")
    theirs = made.cluster.add_learner((url("etcd-7"),))
    made.cluster.sync()
    made.cluster.sync()
    made.cluster.promote(theirs.id)
    made.cluster.start(next(m.id for m in made.cluster.members.values() if not m.name), "etcd-9")
    assert (await replacement.result()).outcome == "replaced"
    assert made.member("etcd-7")


async def test_a_new_member_keeps_its_own_spelling_of_the_old_address(make_scenario):
    """Its certificate may have the name alone."""
    made = make_scenario(3, **LOOSE)
    made.auto_start_learner()
    old = made.member("etcd-3")
    old.peer_urls = ("http://127.0.0.1:2380",)
    made.cluster.kill(old.id)
    assert (await (await made.replace(old.id, at="http://localhost:2380")).result()).outcome == "replaced"
    assert made.member("etcd-9").peer_urls == ("http://localhost:2380",)


async def test_a_new_member_with_the_old_address_and_another_scheme(make_scenario):
    """It could not join, so the old one stays."""
    made = make_scenario(3, **LOOSE)
    old = made.member("etcd-3")
    old.peer_urls = ("http://127.0.0.1:2380",)
    made.cluster.kill(old.id)
    assert (await failure(await made.replace(old.id, at="https://127.0.0.1:2380")))[0] == "InsecurePeerURL"
    assert made.applied == []


async def test_a_voter_that_never_started(make_scenario):
    """Somebody added it with `member add`. The old member leaves when it runs, and not before."""
    made = make_scenario(3, **LOOSE)
    theirs = made.cluster._new_member((url("etcd-9"),), is_learner=False)
    replacement = await made.replace()
    await wait_for_stage(replacement, "sync")
    made.cluster.start(theirs.id, "etcd-9")
    assert (await replacement.result()).outcome == "replaced"
    assert made.applied == ["remove"]


async def test_a_learner_that_votes_before_its_removal_begins(make_scenario):
    """A learner was to go. A voter is another matter."""
    made = make_scenario(3, **LOOSE)
    await waiting_join(made)
    theirs = made.cluster._new_member((url("etcd-7"),), is_learner=True)
    removal = await made.start(RemoveRequest(cluster=made.name, member=theirs.id))
    await wait_until_queued(made, 1)
    made.cluster.start(theirs.id, "etcd-7")
    theirs.is_learner = False
    made.cluster.start(next(m.id for m in made.cluster.members.values() if not m.name), "etcd-9")
    assert (await failure(removal))[0] == "BecameVoter"
    assert theirs.id in made.cluster.members


async def test_a_new_member_takes_one_place_alone(make_scenario):
    """A second replacement by it is a removal, and judged as one: a slip would leave two voters of three."""
    made = make_scenario(3)
    made.auto_start_learner()
    assert (await (await made.replace("etcd-3")).result()).outcome == "replaced"
    error, end = await failure(await made.replace("etcd-2"))
    assert (error, end.outcome, made.applied) == ("TooFewVoters", "refused", ["add", "promote", "remove"])


async def test_half_a_replacement_that_temporal_forgot(make_scenario):
    """The new learner is there, and the old name may be a slip. So the same command goes on with --ignore-missing."""
    made = make_scenario(3)
    learner = made.cluster.add_learner((url("etcd-9"),))
    made.cluster.start(learner.id, "etcd-9")
    error, end = await failure(await made.replace("etcd-7"))
    assert (error, "--ignore-missing" in (end.hint or ""), made.applied) == ("MemberNotFound", True, ["add"])
    asked = {"cluster": made.name, "old": "etcd-7", "name": "etcd-9", "peer_urls": (url("etcd-9"),)}
    assert (await (await made.start(ReplaceRequest(**asked, ignore_missing=True))).result()).outcome == "replaced"
    assert made.applied == ["add", "promote"]
