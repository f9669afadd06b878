"""One new member replaces one old member, however often its replacement is run again."""

from __future__ import annotations

from datetime import timedelta
from functools import partial

import pytest
from failing_lookups import lagging_visibility, pending_wait, unavailable_visibility

from activities import past_changes, preflight
from memberflow.membership.reasons.failures import Failure
from memberflow.payloads.outcomes import Outcome
from memberflow.payloads.requests import RemoveRequest, ReplaceRequest
from support.fake_etcd.scenarios import Scenario, failure, until, url


async def start(scenario: Scenario, old: str, new: str, **fields):
    scenario.auto_start_learner_as(new)
    request = ReplaceRequest(cluster=scenario.name, old=old, name=new, peer_urls=(url(new),), **fields)
    return await scenario.start(request)


async def complete(scenario: Scenario, old: str, new: str, **fields) -> Outcome:
    return await (await start(scenario, old, new, **fields)).result()


async def stop_after_promotion(scenario: Scenario, old: str, new: str) -> None:
    """Run a replacement that cannot remove the old member, because the new voter and another one die."""
    cluster, promote = scenario.cluster, scenario.etcd.promote
    victims = (new, "etcd-4")

    def promote_and_kill(*args):
        promote(*args)
        for name in victims:
            cluster.kill(scenario.member(name).id)

    scenario.etcd.promote = promote_and_kill
    _, outcome = await failure(await start(scenario, old, new))
    assert outcome.reason.startswith(f"{new} has joined, but"), outcome
    scenario.etcd.promote = promote
    for name in victims:
        cluster.start(scenario.member(name).id, name)


async def assert_refused(scenario: Scenario, old: str, new: str, **fields) -> Outcome:
    applied = scenario.applied
    code, outcome = await failure(await start(scenario, old, new, **fields))
    assert code == Failure.NAME_REUSED, outcome
    assert outcome.hint.startswith("if this command repeats that replacement, there is nothing to do"), outcome
    assert scenario.applied == applied
    return outcome


@pytest.mark.parametrize("window", [timedelta(days=1), timedelta()], ids=["on the same day", "a day later"])
async def test_rerun_spares_the_machine_that_has_come_back_under_the_old_name(make_scenario, monkeypatch, window):
    scenario = make_scenario(5)
    former_id = scenario.member("etcd-3").id
    await complete(scenario, "etcd-3", "etcd-6")
    scenario.auto_start_learner_as("etcd-3")
    await (await scenario.join("etcd-3")).result()
    monkeypatch.setattr(preflight, "REMOVAL_RERUN_WINDOW", window)
    outcome = await assert_refused(scenario, "etcd-3", "etcd-6")
    assert f"etcd-3 ({former_id})" in outcome.reason
    assert f"etcd-3 ({scenario.member('etcd-3').id})" in outcome.reason


@pytest.mark.parametrize("is_down", [False, True], ids=["short runs", "runs that wait for a verification"])
async def test_runs_with_nothing_to_do_do_not_hide_the_replacement(make_scenario, monkeypatch, is_down):
    monkeypatch.setattr(past_changes, "MAX_RUNS_READ", 1)
    monkeypatch.setattr(past_changes, "_MAX_NO_OP_RUNS_READ", 1)
    scenario = make_scenario(5)
    await complete(scenario, "etcd-3", "etcd-6")
    scenario.auto_start_learner_as("etcd-7")
    await (await scenario.join("etcd-7")).result()  # the lock no longer leads to the replacement
    if is_down:
        scenario.cluster.kill(scenario.member("etcd-6").id)
    for _ in range(3):
        assert (await complete(scenario, "nobody", "etcd-6", ignore_missing=True)).outcome == "already-voter"
    await assert_refused(scenario, scenario.member("etcd-2").id, "etcd-6", force=True)


async def test_unfinished_replacement_is_finished_although_its_names_were_used_before(make_scenario):
    """Not even a late re-run of the first replacement makes the second etcd-6 count as the successor of that member."""
    scenario = make_scenario(5)
    first_id = scenario.member("etcd-3").id
    await complete(scenario, "etcd-3", "etcd-6")
    await complete(scenario, "etcd-6", "etcd-3")
    second_id = scenario.member("etcd-3").id
    await stop_after_promotion(scenario, second_id, "etcd-6")
    assert (await complete(scenario, first_id, "etcd-6")).was_already_replaced
    assert (await complete(scenario, second_id, "etcd-6")).attempts == {"remove": 1}
    assert (await complete(scenario, second_id, "etcd-6")).was_already_replaced
    await assert_refused(scenario, "etcd-2", "etcd-6")


async def test_remove_finishes_a_replacement_whose_new_member_was_replaced_meanwhile(make_scenario):
    scenario = make_scenario(5)
    old_id = scenario.member("etcd-3").id
    await stop_after_promotion(scenario, old_id, "etcd-6")
    for _ in range(2):  # on the same machine
        assert (await complete(scenario, scenario.member("etcd-6").id, "etcd-6")).outcome == "replaced"
    outcome = await assert_refused(scenario, old_id, "etcd-6")
    assert f"`memberflow remove {scenario.name} {old_id}`" in outcome.hint
    await (await scenario.start(RemoveRequest(cluster=scenario.name, member=old_id))).result()
    assert len(scenario.cluster.voters()) == 5


async def test_second_voter_that_the_same_command_has_added_replaces_nobody_else(make_scenario):
    scenario = make_scenario(5)
    await complete(scenario, "etcd-3", "etcd-6")
    scenario.cluster.remove(scenario.member("etcd-6").id)
    assert (await complete(scenario, "etcd-3", "etcd-6")).attempts == {"add": 1, "promote": 1}
    await assert_refused(scenario, "etcd-2", "etcd-6")


async def test_unfinished_replacement_is_not_resumable_once_its_new_member_has_replaced_another(make_scenario):
    scenario = make_scenario(5)
    await stop_after_promotion(scenario, "etcd-3", "etcd-6")
    await complete(scenario, "etcd-2", "etcd-6")
    assert "same command again" not in (await assert_refused(scenario, "etcd-3", "etcd-6")).hint


async def test_founder_is_accepted_as_the_new_member_only_once(make_scenario):
    scenario = make_scenario(5)
    assert (await complete(scenario, "etcd-3", "etcd-1")).attempts == {"remove": 1}
    await assert_refused(scenario, "etcd-2", "etcd-1")


@pytest.mark.parametrize("list_runs", [lagging_visibility, unavailable_visibility])
@pytest.mark.parametrize("by_id", [False, True], ids=["by name", "by ID"])
async def test_replacement_by_a_voter_waits_for_the_lookup(make_scenario, monkeypatch, list_runs, by_id):
    """A replacement whose new member has yet to join needs no such lookup."""
    scenario = make_scenario(5)
    old_id = scenario.member("etcd-2").id
    with monkeypatch.context() as outage:
        outage.setattr(past_changes, "list_runs", list_runs)
        await complete(scenario, scenario.member("etcd-3").id, "etcd-6")
        second = await start(scenario, old_id if by_id else "etcd-2", "etcd-6")
        reason = await until(partial(pending_wait, scenario, second), "the reason for the wait")
    assert "has to wait" in reason.message
    assert old_id not in reason.message
    assert (await failure(second))[0] == Failure.NAME_REUSED
