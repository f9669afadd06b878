"""Members and effects that appear to belong to a change, but do not."""

from __future__ import annotations

import asyncio
from threading import Event

from temporalio import activity
from temporalio.api.enums.v1 import PendingActivityState

from memberflow.payloads.requests import RemoveRequest, ReplaceRequest
from support.fake_etcd.scenarios import (
    after_status_check,
    assert_cancelled,
    failure,
    until,
    url,
    wait_for_stage,
    wait_until_queued,
    waiting_join,
)
from support.policies import LOOSE


async def test_removal_cancelled_during_its_status_check_sends_nothing(make_scenario):
    """The mutation learns of the cancellation just before it would send its request."""
    scenario = make_scenario(3, **LOOSE)
    is_checking, proceed = Event(), Event()

    def on_status_check(_):
        if activity.info().activity_type == "remove_member":
            is_checking.set()
            proceed.wait(30)

    after_status_check(scenario, on_status_check)
    removal = await scenario.start(RemoveRequest(cluster=scenario.name, member="etcd-3"))
    assert await asyncio.to_thread(is_checking.wait, 30)
    await removal.cancel()

    async def cancel_requested():
        pending = (await removal.describe()).raw_description.pending_activities
        return [p for p in pending if p.state == PendingActivityState.PENDING_ACTIVITY_STATE_CANCEL_REQUESTED]

    await until(cancel_requested, "the cancellation of the mutation to be requested")
    proceed.set()
    await assert_cancelled(removal)
    assert scenario.applied == []


async def test_learner_is_foreign_if_the_worker_died_before_sending_the_add(make_scenario):
    """
    The mutation recorded no recipient, so a learner that appears later is another client's and is not rolled back.
    """
    scenario = make_scenario(3, **LOOSE)
    has_crashed, scenario.etcd._released = Event(), Event()

    def on_status_check(_):
        if activity.info().activity_type == "add_learner" and not has_crashed.is_set():
            has_crashed.set()
            scenario.etcd._crash_worker()

    after_status_check(scenario, on_status_check)
    join = await scenario.join()
    assert await asyncio.to_thread(has_crashed.wait, 30)
    foreign = scenario.cluster.add_learner((url("etcd-9"),))
    await wait_for_stage(join, "sync")
    await join.cancel()
    await assert_cancelled(join)
    assert foreign.id in scenario.cluster.members
    scenario.etcd._released.set()


async def test_replacement_keeps_a_member_that_takes_the_missing_name(make_scenario):
    """The replacement started without an old member, so it removes none."""
    scenario = make_scenario(3, **LOOSE)
    request = ReplaceRequest(
        cluster=scenario.name, old="etcd-7", name="etcd-9", peer_urls=(url("etcd-9"),), ignore_missing=True
    )
    replacement = await scenario.start(request)
    await wait_for_stage(replacement, "sync")
    scenario.added().is_learner = False  # another client promotes it before it starts
    scenario.auto_start_learner_as("etcd-7")
    foreign = scenario.cluster.add_learner((url("etcd-7"),))
    scenario.cluster.sync()
    scenario.cluster.sync()
    scenario.cluster.promote(foreign.id)
    scenario.cluster.start(next(m.id for m in scenario.cluster.members.values() if not m.name), "etcd-9")
    assert (await replacement.result()).outcome == "already-voter"
    assert scenario.member("etcd-7")


async def test_new_member_keeps_its_own_spelling_of_the_old_address(make_scenario):
    """Its certificate may be valid only for the host name."""
    scenario = make_scenario(3, **LOOSE)
    scenario.auto_start_learner()
    old = scenario.member("etcd-3")
    old.peer_urls = ("http://127.0.0.1:2380",)
    scenario.cluster.kill(old.id)
    assert (await (await scenario.replace(old.id, at="http://localhost:2380")).result()).outcome == "replaced"
    assert scenario.member("etcd-9").peer_urls == ("http://localhost:2380",)


async def test_replacement_at_the_old_address_with_another_scheme_is_refused(make_scenario):
    """The new member could not join, so the old one is not removed."""
    scenario = make_scenario(3, **LOOSE)
    old = scenario.member("etcd-3")
    old.peer_urls = ("http://127.0.0.1:2380",)
    scenario.cluster.kill(old.id)
    assert (await failure(await scenario.replace(old.id, at="https://127.0.0.1:2380")))[0] == "PeerSchemeMismatch"
    assert scenario.applied == []


async def test_replacement_waits_for_a_voter_that_never_started(make_scenario):
    """It was added with `etcdctl member add`. The old member is removed only once the new one is running."""
    scenario = make_scenario(3, **LOOSE)
    foreign = scenario.cluster._new_member((url("etcd-9"),), is_learner=False)
    replacement = await scenario.replace()
    await wait_for_stage(replacement, "sync")
    scenario.cluster.start(foreign.id, "etcd-9")
    assert (await replacement.result()).outcome == "replaced"
    assert scenario.applied == ["remove"]


async def test_removal_of_a_learner_is_refused_once_it_is_a_voter(make_scenario):
    """The request was to remove a learner, and removing a voter is a different decision."""
    scenario = make_scenario(3, **LOOSE)
    await waiting_join(scenario)
    foreign = scenario.cluster._new_member((url("etcd-7"),), is_learner=True)
    removal = await scenario.start(RemoveRequest(cluster=scenario.name, member=foreign.id))
    await wait_until_queued(scenario, 1)
    scenario.cluster.start(foreign.id, "etcd-7")
    foreign.is_learner = False
    scenario.cluster.start(next(m.id for m in scenario.cluster.members.values() if not m.name), "etcd-9")
    assert (await failure(removal))[0] == "BecameVoter"
    assert foreign.id in scenario.cluster.members


async def test_new_member_replaces_only_one_old_member(make_scenario):
    """A typo would otherwise leave two voters."""
    scenario = make_scenario(3)
    scenario.auto_start_learner()
    assert (await (await scenario.replace("etcd-3")).result()).outcome == "replaced"
    code, outcome = await failure(await scenario.replace("etcd-2"))
    assert code == "NameReused"
    assert outcome.outcome == "refused"
    assert scenario.applied == ["add", "promote", "remove"]


async def test_partial_replacement_without_history_needs_ignore_missing(make_scenario):
    """The learner exists, but the old name could be a typo, so resuming requires --ignore-missing."""
    scenario = make_scenario(3)
    learner = scenario.cluster.add_learner((url("etcd-9"),))
    scenario.cluster.start(learner.id, "etcd-9")
    code, outcome = await failure(await scenario.replace("etcd-7"))
    assert code == "MemberNotFound"
    assert "--ignore-missing" in (outcome.hint or "")
    assert scenario.applied == ["add"]
    fields = {"cluster": scenario.name, "old": "etcd-7", "name": "etcd-9", "peer_urls": (url("etcd-9"),)}
    assert (await (await scenario.start(ReplaceRequest(**fields, ignore_missing=True))).result()).outcome == "promoted"
    assert scenario.applied == ["add", "promote"]
