"""The outcome of a change that had to wait has the warnings that are true at its end."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import AsyncMock

import pytest
from apply_scenarios import apply_failure, auto_start_members, start_apply, voters, wait_for_child

from memberflow.membership.model.status import Connectivity
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.failures import Failure
from memberflow.payloads.lock import LockState
from memberflow.payloads.requests import RemoveRequest, ReplaceRequest
from support.fake_etcd.cluster import FakeMember
from support.fake_etcd.etcd import FakeEtcd
from support.fake_etcd.scenarios import (
    Scenario,
    after_status_check,
    assert_cancelled,
    failure,
    url,
    view,
    wait_for_code,
    wait_for_stage,
    wait_until_queued,
    waiting_join,
)

REMOVED_BY_OTHERS = "etcd-3 was removed, but not by this change"


async def start_replacement(scenario: Scenario, old: str, new: str):
    return await scenario.start(ReplaceRequest(cluster=scenario.name, old=old, name=new, peer_urls=(url(new),)))


async def warning_codes(change) -> list[str]:
    return [warning.code for warning in (await view(change)).warnings]


def kill(scenario: Scenario, *names: str) -> None:
    for name in names:
        scenario.cluster.kill(scenario.member(name).id)


# ---- Repeated preflights ----


async def join_queued_beside_a_dead_voter(scenario: Scenario):
    """Return a join that has warned of the dead etcd-5, and is queued behind that of etcd-8."""
    kill(scenario, "etcd-5")
    await waiting_join(scenario, "etcd-8")
    join = await scenario.join()
    await wait_until_queued(scenario, 1)
    assert Code.DEAD_VOTER_REMAINS in await warning_codes(join)
    auto_start_members(scenario)
    return join


@pytest.mark.parametrize("is_still_down", [False, True])
async def test_repeated_preflight_replaces_the_warnings_about_the_change(make_scenario, is_still_down):
    scenario = make_scenario(5)
    join = await join_queued_beside_a_dead_voter(scenario)
    if not is_still_down:
        scenario.cluster.revive(scenario.member("etcd-5").id)
    scenario.start_learner("etcd-8")
    assert (await join.result()).warning_codes.count(Code.DEAD_VOTER_REMAINS) == is_still_down


async def test_refused_preflight_keeps_the_earlier_warnings(make_scenario):
    scenario = make_scenario(5)
    join = await join_queued_beside_a_dead_voter(scenario)
    scenario.cluster.revive(scenario.member("etcd-5").id)
    scenario.start_learner("etcd-9")  # takes the name of the queued join's member
    code, outcome = await failure(join)
    assert code == Failure.NAME_CONFLICT
    assert Code.DEAD_VOTER_REMAINS in outcome.warning_codes


async def test_inconclusive_preflight_keeps_the_earlier_warnings(make_scenario, monkeypatch):
    scenario = make_scenario(5)
    join = await join_queued_beside_a_dead_voter(scenario)
    monkeypatch.setattr("activities.preflight.is_conclusive", lambda _: False)
    scenario.cluster.revive(scenario.member("etcd-5").id)
    scenario.start_learner("etcd-8")
    await wait_for_stage(join, "add")
    assert Code.DEAD_VOTER_REMAINS in await warning_codes(join)
    monkeypatch.undo()
    assert Code.DEAD_VOTER_REMAINS not in (await join.result()).warning_codes


async def test_repeated_preflight_keeps_the_warning_about_skipped_checks(make_scenario, monkeypatch):
    def without_metrics(_etcd, status, _first=()):
        return replace(status, connectivity=Connectivity((), without_metrics=(status.leader,)))

    scenario = make_scenario(5)
    with monkeypatch.context() as outage:
        outage.setattr(FakeEtcd, "with_peer_connectivity", without_metrics)
        join = await join_queued_beside_a_dead_voter(scenario)
    scenario.start_learner("etcd-8")
    assert Code.PEER_CONNECTIVITY_UNKNOWN in (await join.result()).warning_codes


async def test_repeated_preflight_keeps_the_warning_about_force_new_cluster(make_scenario, monkeypatch):
    """The voter's command line cannot be read once it has stopped, which is when the warning matters most."""
    scenario = make_scenario(5)
    voter_id = scenario.member("etcd-5").id

    def with_command_lines(_etcd, status, only=()):
        return replace(status, forcing_new_cluster=(voter_id,) if voter_id in status.statuses else ())

    monkeypatch.setattr(FakeEtcd, "with_command_lines", with_command_lines)
    await waiting_join(scenario, "etcd-8")
    join = await scenario.join()
    await wait_until_queued(scenario, 1)
    kill(scenario, "etcd-5")
    auto_start_members(scenario)
    scenario.start_learner("etcd-8")
    assert (await join.result()).warning_codes.count(Code.FORCE_NEW_CLUSTER) == 1


# ---- The warning about a foreign learner ----


async def replacement_queued_behind_another(scenario: Scenario):
    """Replace two dead voters, and return the second replacement while the first one's learner has not started."""
    kill(scenario, "etcd-4", "etcd-5")
    await wait_for_stage(await start_replacement(scenario, "etcd-4", "etcd-8"), "sync")
    second = await start_replacement(scenario, "etcd-5", "etcd-9")
    await wait_until_queued(scenario, 1)
    return second


@pytest.mark.parametrize("has_lost_race", [False, True], ids=["lock was held", "lock seemed free"])
async def test_change_does_not_offer_to_remove_a_learner_while_it_is_queued(make_scenario, monkeypatch, has_lost_race):
    """It runs no status check in the queue, so it would not notice that learner's promotion."""
    if has_lost_race:
        monkeypatch.setattr("activities.preflight.read_lock", AsyncMock(return_value=LockState()))
    second = await replacement_queued_behind_another(make_scenario(5))
    assert Code.FOREIGN_LEARNER_PRESENT not in await warning_codes(second)


async def test_warning_returns_after_the_queue_if_the_learner_remains(make_scenario):
    scenario = make_scenario(5)
    scenario.cluster.add_learner((url("etcd-9"),))
    join = await waiting_join(scenario)  # adopts the learner, and therefore does not roll it back
    removal = await scenario.start(RemoveRequest(cluster=scenario.name, member="etcd-5"))
    await wait_until_queued(scenario, 1)
    assert Code.FOREIGN_LEARNER_PRESENT not in await warning_codes(removal)
    await join.cancel()
    assert Code.FOREIGN_LEARNER_PRESENT in (await removal.result()).warning_codes


async def test_queued_replacement_does_not_offer_to_remove_the_voter_that_joined_before_it(make_scenario):
    scenario = make_scenario(5)
    second = await replacement_queued_behind_another(scenario)
    auto_start_members(scenario)
    scenario.start_learner("etcd-8")
    assert (await second.result()).warnings == ()


async def test_change_that_is_cancelled_in_the_queue_does_not_offer_to_remove_a_learner(make_scenario):
    """It has not checked the cluster since it joined the queue, so it cannot know whether that member votes."""
    second = await replacement_queued_behind_another(make_scenario(5))
    await second.cancel()
    await assert_cancelled(second)
    assert Code.FOREIGN_LEARNER_PRESENT not in (await view(second)).end.warning_codes


@pytest.mark.parametrize("is_promoted", [False, True], ids=["removed", "promoted"])
async def test_warning_ends_when_the_learner_frees_its_slot(make_scenario, is_promoted):
    scenario = make_scenario(3)
    foreign = scenario.cluster.add_learner((url("foreign"),))
    kill(scenario, "etcd-3")
    replacement = await scenario.replace()
    await wait_for_code(replacement, Code.FOREIGN_LEARNER_PRESENT)
    assert Code.FOREIGN_LEARNER_PRESENT in await warning_codes(replacement)
    if is_promoted:
        scenario.start_learner("foreign")
        scenario.member("foreign").match = scenario.cluster.index
        scenario.cluster.promote(foreign.id)
    else:
        scenario.cluster.remove(foreign.id)
    await wait_for_stage(replacement, "sync")
    assert Code.FOREIGN_LEARNER_PRESENT not in await warning_codes(replacement)  # as `--until added` reports them
    scenario.start_learner()
    assert Code.FOREIGN_LEARNER_PRESENT not in (await replacement.result()).warning_codes


async def test_warning_stays_while_the_learner_does(make_scenario):
    scenario = make_scenario(5)
    scenario.cluster.add_learner((url("foreign"),))
    removal = await scenario.start(RemoveRequest(cluster=scenario.name, member="etcd-5"))
    assert Code.FOREIGN_LEARNER_PRESENT in (await removal.result()).warning_codes


async def test_apply_does_not_warn_of_a_learner_that_its_next_change_has_removed(make_scenario):
    scenario = make_scenario(3)
    for member_id in ("b1", "b2"):  # as with --max-learners=2
        scenario.cluster.members[member_id] = FakeMember(member_id, (url(member_id),), is_learner=True)
    outcome = await (await start_apply(scenario, "etcd-1", "etcd-2", "etcd-3")).result()
    assert len(outcome.changes) == 2
    assert Code.FOREIGN_LEARNER_PRESENT not in outcome.warning_codes


def add_learner_after_first_plan(scenario: Scenario, name: str) -> None:
    def add_once(_status):
        if not scenario.applied:
            scenario.cluster.members["b1"] = FakeMember("b1", (url(name),), is_learner=True)

    after_status_check(scenario, add_once)


async def test_apply_keeps_the_warning_about_a_learner_that_stays(make_scenario):
    """The learner appears after the first plan, so the apply must not remove it."""
    scenario = make_scenario(5)
    add_learner_after_first_plan(scenario, "foreign")
    code, outcome = await apply_failure(await start_apply(scenario, "etcd-1", "etcd-2", "etcd-3", "etcd-4"))
    assert code == Failure.APPLY_INTERRUPTED
    assert Code.FOREIGN_LEARNER_PRESENT in outcome.warning_codes


async def test_cancelled_apply_does_not_offer_to_remove_a_learner(make_scenario):
    """Its cancelled change has no outcome, so the apply cannot know whether that member votes."""
    scenario = make_scenario(5)
    kill(scenario, "etcd-4", "etcd-5")
    add_learner_after_first_plan(scenario, "etcd-9")
    apply = await start_apply(scenario, "etcd-1", "etcd-2", "etcd-3", "etcd-9")
    await wait_for_child(apply, "etcd-9")
    assert Code.FOREIGN_LEARNER_PRESENT in await warning_codes(apply)
    await apply.cancel()
    await assert_cancelled(apply)
    assert Code.FOREIGN_LEARNER_PRESENT not in (await view(apply)).end.warning_codes


# ---- Replacements ----


async def test_successful_replacement_does_not_suggest_another_order(make_scenario):
    scenario = make_scenario(5)
    old_id, check_status = scenario.member("etcd-3").id, scenario.etcd.check_status

    def check_without_evidence(*args, **kwargs):
        status = check_status(*args, **kwargs)
        return replace(status, silent=tuple(member_id for member_id in status.silent if member_id != old_id))

    kill(scenario, "etcd-3")
    scenario.etcd.check_status = check_without_evidence
    replacement = await scenario.replace()
    await wait_for_stage(replacement, "sync")
    [warning] = (await view(replacement)).warnings
    assert "--order remove-first --force" in warning.hint
    scenario.etcd.check_status = check_status
    scenario.start_learner()
    outcome = await replacement.result()
    assert outcome.warnings == (warning.message,)
    assert outcome.warning_codes == (Code.OLD_MEMBER_STATE_UNKNOWN,)


async def test_queued_replacements_of_one_member_warn_that_it_was_already_removed(make_scenario):
    scenario = make_scenario(3)
    first = await start_replacement(scenario, "etcd-3", "etcd-7")
    await wait_for_stage(first, "sync")
    others = [await start_replacement(scenario, "etcd-3", new) for new in ("etcd-8", "etcd-9")]
    await wait_until_queued(scenario, 2)
    auto_start_members(scenario)
    scenario.start_learner("etcd-7")
    assert (await first.result()).warnings == ()
    for other in others:
        outcome = await other.result()
        assert outcome.warnings == (REMOVED_BY_OTHERS,)
        assert outcome.warning_codes == (Code.DONE_BY_OTHERS,)
    assert len(voters(scenario)) == 5


async def test_replacement_warns_if_its_old_member_was_removed_while_the_lock_was_released(make_scenario):
    scenario = make_scenario(5)
    foreign = scenario.cluster.add_learner((url("foreign"),))
    replacement = await scenario.replace()
    await wait_for_code(replacement, Code.FOREIGN_LEARNER_PRESENT)
    scenario.cluster.remove(scenario.member("etcd-3").id)
    scenario.cluster.remove(foreign.id)
    await wait_for_stage(replacement, "sync")
    assert await warning_codes(replacement) == [Code.DONE_BY_OTHERS]  # as `--until added` reports them
    scenario.start_learner()
    assert (await replacement.result()).warnings == (REMOVED_BY_OTHERS,)


async def test_resumed_replacement_does_not_warn_of_its_own_removal(make_scenario):
    scenario = make_scenario(3)
    kill(scenario, "etcd-3")
    interrupted = await scenario.replace()
    await wait_for_stage(interrupted, "sync")
    await interrupted.cancel()
    await failure(interrupted)
    scenario.started.clear()
    await waiting_join(scenario, "etcd-8")
    resumed = await scenario.replace()
    await wait_until_queued(scenario, 1)
    auto_start_members(scenario)
    scenario.start_learner("etcd-8")
    outcome = await resumed.result()
    assert outcome.outcome == "replaced"
    assert outcome.warnings == ()
