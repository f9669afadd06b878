"""Oversized or forged input to a running change does not keep it from ending."""

from __future__ import annotations

import asyncio

import pytest

from support.fake_etcd.scenarios import assert_cancelled, failure, until, view, wait_for_stage, waiting_join

MEGABYTE = "x" * 1_000_000


async def test_oversized_cancellation_reason_is_truncated(make_scenario):
    """The change still rolls back and ends."""
    scenario = make_scenario(3)
    join = await waiting_join(scenario)
    await join.cancel(reason=MEGABYTE)
    await asyncio.wait_for(assert_cancelled(join), 60)

    async def final_outcome():
        return (await view(join)).end

    outcome = await until(final_outcome, "the outcome in the view")
    assert len(str(outcome)) < 2000


@pytest.mark.parametrize("progress", [{"reason": MEGABYTE}, {"reason": "stalled", "idle": 1e9, "percent": 100.0}])
async def test_forged_progress_signal_is_only_displayed(make_scenario, progress):
    """The learner is promoted once it has caught up, and no earlier."""
    scenario = make_scenario(3)
    join = await scenario.join()
    await wait_for_stage(join, "sync")
    await join.signal("note_progress", progress)

    async def is_displayed():
        return (await view(join)).waiting_for.startswith(progress["reason"][:7])

    await until(is_displayed, "the signaled progress in the view")
    assert scenario.applied == ["add"]
    scenario.cluster.start(scenario.added().id, "etcd-9")
    outcome = await asyncio.wait_for(join.result(), 60)
    assert outcome.outcome == "promoted"
    assert scenario.applied == ["add", "promote"]


@pytest.mark.parametrize("reason", ["nearly there", "x" * 1_900_000], ids=["short", "long"])
async def test_forged_progress_signal_does_not_extend_start_timeout(make_scenario, reason):
    """The failure also stays small enough for Temporal to record."""
    scenario = make_scenario(3, start_timeout="30s")
    join = await scenario.join()
    await wait_for_stage(join, "sync")
    await join.signal("note_progress", {"reason": reason, "phase": "replicating", "percent": 99.0})
    code, outcome = await asyncio.wait_for(failure(join), 60)
    assert code == "StartTimeout"
    assert outcome.outcome == "rolled-back"
    assert scenario.applied == ["add", "remove"]
    assert len(outcome.reason) < 2000


async def test_start_timeout_does_not_limit_the_sync(make_scenario):
    """The timeout no longer applies once the member has started."""
    scenario = make_scenario(3, start_timeout="15s", stall_timeout="10h")
    synced = asyncio.Event()
    sync = scenario.cluster.sync
    scenario.cluster.sync = lambda: sync() if synced.is_set() else None
    join = await scenario.join()
    await wait_for_stage(join, "sync")
    scenario.cluster.start(scenario.added().id, "etcd-9")
    await asyncio.sleep(3)  # 45 s on the wait's clock
    assert scenario.applied == ["add"]
    synced.set()
    outcome = await asyncio.wait_for(join.result(), 60)
    assert outcome.outcome == "promoted"
    assert scenario.applied == ["add", "promote"]
