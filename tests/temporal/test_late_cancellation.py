"""Ends that come while something else takes effect, or takes too long."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from threading import Event

import pytest
from apply_scenarios import apply_failure, auto_start_members, start_apply
from temporalio import activity

from activities import status_checks
from memberflow.membership.errors import ClusterUnreachable
from memberflow.membership.policy import Policy
from support.fake_etcd.faulty import FakeClusters, FakeFault
from support.fake_etcd.scenarios import LOOSE, after_status_check, failure, failure_type, misconfigured, wait_for_stage


@pytest.mark.parametrize("outcome", ["promoted", "replaced"])
async def test_a_promote_whose_effect_is_seen_on_the_way_back(make_scenario, outcome):
    """No look succeeds for longer than the join may take. The member votes, so the join went through."""
    made = make_scenario(3, change_timeout="3s", abort_timeout="4s", **LOOSE)
    made.auto_start_learner()
    look, promote, is_away = made.etcd._etcd.check_status, made.etcd.promote, Event()

    def promotes(*args, **more):
        promote(*args, **more)
        is_away.set()

    def looks_if_it_can(*args, **more):
        if is_away.is_set():
            raise ClusterUnreachable("no voter answers")
        return look(*args, **more)

    made.etcd.promote, made.etcd._etcd.check_status = promotes, looks_if_it_can
    if outcome == "replaced":
        made.cluster.kill(made.member("etcd-3").id)
    change = await (made.join() if outcome == "promoted" else made.replace())
    await wait_for_stage(change, "rollback")
    is_away.clear()
    assert (await change.result()).outcome == outcome


async def test_a_learner_is_taken_back_after_end_timeout(make_scenario):
    """One member has an add and is frozen. The join fails for that, and its learner is gone all the same."""
    made = make_scenario(5, (FakeFault("add_learner", 1, "recipient freezes"),), abort_timeout="3s", **LOOSE)
    made.etcd.auto_thaw = False
    join = await made.join()
    await wait_for_stage(join, "sync")
    await join.cancel()
    kind, end = await failure(join)
    assert (kind, "could not be taken back" in end.reason) == ("InDoubt", False), end.reason
    assert not [member for member in made.cluster.members.values() if member.is_learner]


async def test_an_apply_to_a_cluster_that_does_not_answer(make_scenario, monkeypatch):
    """It is refused after a while, as a join is. Nobody expects it to begin hours later."""
    monkeypatch.setattr(status_checks, "_FIRST_CHECK_TIMEOUT", timedelta(seconds=1))
    made = make_scenario(3, (FakeFault("check_status", None, "fails"),))
    assert await failure_type(await start_apply(made, "etcd-1"), within=30) == "ClusterUnreachable"


async def test_an_apply_that_loses_sight_of_its_cluster(make_scenario):
    """It ends between two changes. Nobody expects it to remove a voter days later."""
    made = make_scenario(3, change_timeout="5s")
    auto_start_members(made)

    def then_away(_):
        if activity.info().activity_type == "compare_members":
            made.policies[made.name] = Policy()  # its changes have more time
            if made.applied:
                raise ClusterUnreachable("nobody answers")

    after_status_check(made, then_away)
    kind, end = await asyncio.wait_for(apply_failure(await start_apply(made, "etcd-1", "etcd-8", "etcd-9")), 60)
    assert (kind, end.outcome, len(end.changes)) == ("ChangeTimeout", "failed", 1), end
    assert made.applied == ["add", "promote", "remove"]


async def test_a_cancel_ends_a_verification_that_no_worker_makes(make_scenario, monkeypatch):
    """The new member votes, so the join has gone through. But nothing confirms it, and the cluster is needed."""
    made = make_scenario(3, abort_timeout="1s", **LOOSE)
    made.auto_start_learner()
    promote = made.etcd.promote

    def then_dies(member_id, deadline):
        promote(member_id, deadline)
        made.cluster.kill(member_id)

    def policy(clusters, cluster):
        if activity.info().activity_type == "wait_for_verification":
            misconfigured()
        return clusters.policies[cluster]

    made.etcd.promote = then_dies
    monkeypatch.setattr(FakeClusters, "policy", policy)
    join = await made.join()
    await wait_for_stage(join, "verify-promotion")
    await join.cancel()
    end = await asyncio.wait_for(join.result(), 30)
    assert (end.outcome, end.verified) == ("promoted", False)
