"""Changes that lose contact with the cluster, or race with other changes and clients."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest
from temporalio import activity

from activities import preflight
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.etcd_errors import AUTH_ERRORS, EtcdError, Kind
from memberflow.payloads.requests import RemoveRequest
from support.fake_etcd.faulty import FakeFault
from support.fake_etcd.scenarios import (
    after_status_check,
    assert_cancelled,
    failure,
    misconfigured,
    until,
    url,
    view,
    wait_for_member_env,
    wait_for_stage,
    wait_until_queued,
    waiting_join,
)
from support.policies import LOOSE

# ---- Failing status checks and denied requests ----


async def test_quorum_loss_after_the_promotion_leaves_it_unverified(make_scenario):
    """Unresponsive members do not make the join fail."""
    scenario = make_scenario(2, **LOOSE)
    scenario.auto_start_learner()
    promote = scenario.cluster.promote

    def promote_and_die(member_id):
        promote(member_id)
        scenario.cluster.kill(member_id)

    def kill_second_voter(_):
        if "promote" in scenario.applied:
            scenario.cluster.kill(scenario.member("etcd-2").id)

    scenario.cluster.promote = promote_and_die
    after_status_check(scenario, kill_second_voter)
    join = await scenario.join()
    outcome = await join.result()
    assert outcome.outcome == "promoted"
    assert outcome.verified is False
    assert Code.NOT_VERIFIED in outcome.warning_codes
    assert any("could not be verified (status check failed" in warning for warning in outcome.warnings)


async def test_split_view_is_reported_again_on_a_rerun(make_scenario):
    """The member still reports itself as a learner."""
    scenario = make_scenario(3)

    def on_added(member):
        scenario.cluster.start(member.id, "etcd-9")
        scenario.cluster.misreporting_as_learner.add(member.id)

    scenario.cluster.on_added = on_added
    assert (await failure(await scenario.join()))[0] == "SplitView"
    assert (await failure(await scenario.join()))[0] == "SplitView"
    assert scenario.applied == ["add", "promote"]
    scenario.cluster.misreporting_as_learner.clear()
    assert (await (await scenario.join()).result()).outcome == "already-voter"


async def test_split_view_in_a_replacement_is_not_reported_as_partial(make_scenario):
    """Both the removal and the join took effect."""
    scenario = make_scenario(3, **LOOSE)
    scenario.cluster.kill(scenario.member("etcd-3").id)

    def on_added(member):
        scenario.cluster.start(member.id, "etcd-9")
        scenario.cluster.misreporting_as_learner.add(member.id)

    scenario.cluster.on_added = on_added
    code, outcome = await failure(await scenario.replace())
    assert code == "SplitView"
    assert "has not joined" not in outcome.reason
    assert "was not removed" not in outcome.reason


async def test_cancel_fails_without_permission_to_remove_the_learner(make_scenario):
    """The learner remains, so the outcome must not be `cancelled`."""
    scenario = make_scenario(3)
    join = await scenario.join()
    await wait_for_stage(join, "sync")

    def remove(*_args, **_kwargs):
        raise EtcdError(Kind.PermissionDenied, "etcdserver: permission denied")

    original_remove, scenario.etcd.remove = scenario.etcd.remove, remove
    await join.cancel()
    code, outcome = await failure(join)
    assert code == "PermissionDenied"
    assert outcome.outcome == "failed"
    assert "the rollback failed" in outcome.reason
    assert scenario.applied == ["add"]
    assert scenario.added().name == ""
    scenario.etcd.remove = original_remove
    scenario.cluster.start(scenario.added().id, "etcd-9")
    outcome = await (await scenario.join()).result()
    assert outcome.outcome == "promoted"
    assert scenario.applied == ["add", "promote"]


@pytest.mark.parametrize("kind", AUTH_ERRORS)
async def test_auth_error_is_not_retried(make_scenario, kind):
    """Status checks succeed, so etcd is reachable and is rejecting the caller. Waiting would not help."""
    scenario = make_scenario(3)

    def add(*_args, **_kwargs):
        raise EtcdError(kind, "etcdserver: refused")

    scenario.etcd.add_learner = add
    code, outcome = await failure(await scenario.join())
    assert code == kind.name
    assert outcome.outcome == "failed"
    assert outcome.attempts == {"add": 1}


async def test_insufficient_credentials_refuse_only_a_change_that_must_mutate(make_scenario):
    """The refusal comes before the lock. A change whose effect is already there still succeeds."""
    scenario = make_scenario(3)

    def refuse():
        raise EtcdError(Kind.PermissionDenied, "etcdserver: permission denied")

    scenario.etcd.check_access = refuse
    code, outcome = await failure(await scenario.join())
    assert code == "PermissionDenied"
    assert outcome.outcome == "refused"
    assert scenario.applied == []
    outcome = await (await scenario.join("etcd-3")).result()
    assert outcome.outcome == "already-voter"


# ---- Ownership and ordering ----


async def test_learner_from_an_in_doubt_add_belongs_to_the_change(make_scenario):
    """The learner appeared late, because the frozen recipient held the request until it was thawed."""
    scenario = make_scenario(3, (FakeFault("add_learner", 1, "recipient freezes"),), **LOOSE)
    join = await scenario.join()
    await wait_for_stage(join, "sync")
    assert Code.DONE_BY_OTHERS not in [warning.code for warning in (await view(join)).warnings]
    await join.cancel()
    await assert_cancelled(join)
    assert scenario.applied == ["add", "remove"]
    assert len(scenario.cluster.members) == 3


def failing_in_activity(name, check_status):
    """Wrap `check_status` so that it fails in the named activity."""

    def check_or_fail(*args, **kwargs):
        return misconfigured() if activity.info().activity_type == name else check_status(*args, **kwargs)

    return check_or_fail


async def test_learner_orphaned_while_the_lock_was_released_is_foreign(make_scenario):
    """The join shows the commands that finish or remove it, and waits until one has been run."""
    scenario = make_scenario(3, **LOOSE)
    down = scenario.member("etcd-3")
    scenario.cluster.kill(down.id)
    join = await scenario.join()
    await wait_for_stage(join, "add")
    check_status, scenario.etcd.check_status = (
        scenario.etcd.check_status,
        failing_in_activity("wait_for_cluster", scenario.etcd.check_status),
    )
    scenario.cluster.revive(down.id)
    other = await scenario.join("orphan")
    await wait_for_member_env(other)
    learner_id = scenario.added().id
    await other.terminate()
    scenario.auto_start_learner()
    scenario.etcd.check_status = check_status

    async def names_the_learner():
        message = (await view(join)).waiting_for
        return f"`memberflow remove {scenario.name} {learner_id}`" in message and "`memberflow join" in message

    await until(names_the_learner, "the join to name the learner")
    assert (
        await (await scenario.start(RemoveRequest(cluster=scenario.name, member=learner_id))).result()
    ).outcome == "removed"
    assert (await join.result()).outcome == "promoted"
    assert scenario.applied == ["add", "remove", "add", "promote"]


async def test_learner_with_an_updated_peer_url_is_still_rolled_back(make_scenario):
    """The change identifies it by its member ID, and does not add it again."""
    scenario = make_scenario(3)
    join = await waiting_join(scenario)
    scenario.added().peer_urls = (url("updated"),)
    await join.cancel()
    await assert_cancelled(join)
    assert scenario.applied == ["add", "remove"]


async def test_replacement_repeats_its_preflight_after_queuing(make_scenario):
    """The member ahead of it starts under the new name. Nothing is removed for a join that cannot succeed."""
    scenario = make_scenario(4, **LOOSE)
    scenario.cluster.kill(scenario.member("etcd-3").id)
    ahead = await scenario.join("etcd-8")
    await wait_for_stage(ahead, "sync")
    replacement = await scenario.replace(at=url("elsewhere"))
    await wait_for_stage(replacement, "lock")
    scenario.cluster.start(scenario.added().id, "etcd-9")
    assert (await ahead.result()).outcome == "promoted"
    code, outcome = await failure(replacement)
    assert code == "NameConflict"
    assert outcome.outcome == "refused"
    assert scenario.applied == ["add", "promote"]


async def test_replacement_resumes_after_a_run_that_did_nothing(make_scenario):
    """The first run's progress is remembered across a run that failed in its preflight."""
    scenario = make_scenario(2, (FakeFault("remove", None, "connection refused"),))
    scenario.auto_start_learner()
    first = await scenario.replace("etcd-2")
    await wait_for_stage(first, "remove")
    await first.cancel()
    assert (await failure(first))[1].reason.startswith("etcd-9 has joined, but etcd-2 was not removed")
    scenario.etcd._faults = (FakeFault("check_status", None, "fails"),)
    check_status, scenario.etcd.check_status = scenario.etcd.check_status, misconfigured
    assert (await failure(await scenario.replace("etcd-2")))[0] == "InvalidConfiguration"
    scenario.etcd._faults, scenario.etcd.check_status = (), check_status
    outcome = await (await scenario.replace("etcd-2")).result()
    assert outcome.outcome == "replaced"
    assert scenario.applied == ["add", "promote", "remove"]


async def test_member_removed_while_its_removal_is_queued(make_scenario):
    """Another client was faster. The removal succeeds, and still reports the member's ID."""
    scenario = make_scenario(4, **LOOSE)
    join = await waiting_join(scenario)
    removals = [
        await scenario.start(RemoveRequest(cluster=scenario.name, member=name, ignore_missing=True))
        for name in ("etcd-3", "etcd-4")
    ]
    for removal in removals:
        await wait_for_stage(removal, "lock")
    removed_id, other_id = scenario.member("etcd-3").id, scenario.member("etcd-4").id
    scenario.cluster.remove(removed_id)
    await join.cancel()
    outcomes = [await asyncio.wait_for(removal.result(), 30) for removal in removals]
    assert [(outcome.outcome, outcome.member_id) for outcome in outcomes] == [
        ("already-removed", removed_id),
        ("removed", other_id),
    ]


async def test_preflight_checks_again_before_it_refuses_because_the_member_lists_differ(make_scenario, monkeypatch):
    """For a moment after a removal, a voter may still list the member."""
    scenario = make_scenario(3)
    monkeypatch.setattr(preflight, "RECHECK_DELAY", 0)
    check_status = scenario.etcd.check_status
    conflicts = [("etcd-2 still lists etcd-4",)]
    scenario.etcd.check_status = lambda **options: replace(
        check_status(**options), list_conflicts=conflicts.pop() if conflicts else ()
    )
    removal = await scenario.start(RemoveRequest(cluster=scenario.name, member="etcd-4", ignore_missing=True))
    assert (await removal.result()).outcome == "already-removed"
    assert not conflicts


async def test_removal_queued_during_a_replacement_is_evaluated_with_the_lock(make_scenario):
    """Only three voters exist while it is queued, which is min_voters. There are four once it holds the lock."""
    scenario = make_scenario(4)
    scenario.cluster.kill(scenario.member("etcd-4").id)
    replacement = await scenario.replace("etcd-4")
    await wait_for_stage(replacement, "sync")
    removal = await scenario.start(RemoveRequest(cluster=scenario.name, member="etcd-3"))
    await wait_until_queued(scenario, 1)
    scenario.cluster.start(scenario.added().id, "etcd-9")
    assert [(await change.result()).outcome for change in (replacement, removal)] == ["replaced", "removed"]
    assert (await failure(await scenario.start(RemoveRequest(cluster=scenario.name, member="etcd-2"))))[
        0
    ] == "TooFewVoters"
