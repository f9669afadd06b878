"""A caller's words of megabytes, to a change that runs: none of them keeps it from ending."""

from __future__ import annotations

import asyncio

import pytest

from support.fake_etcd.scenarios import assert_cancelled, failure, until, view, wait_for_stage, waiting_join

MEGABYTE = "x" * 1_000_000


async def test_a_long_reason_of_a_cancel(make_scenario):
    """The change takes its learner back, and ends."""
    made = make_scenario(3)
    join = await waiting_join(made)
    await join.cancel(reason=MEGABYTE)
    await asyncio.wait_for(assert_cancelled(join), 60)

    async def reason():
        return (await view(join)).end

    end = await until(reason, "the end on the page")
    assert len(str(end)) < 2000


@pytest.mark.parametrize("progress", [{"reason": MEGABYTE}, {"reason": "stalled", "idle": 1e9, "percent": 100.0}])
async def test_a_forged_note_of_progress(make_scenario, progress):
    """The signal is shown and not obeyed: the learner is promoted when it has caught up, and not before."""
    made = make_scenario(3)
    join = await made.join()
    await wait_for_stage(join, "sync")
    await join.signal("note_progress", progress)

    async def shown():
        return (await view(join)).waiting_for.startswith(progress["reason"][:7])

    await until(shown, "the note")
    assert made.applied == ["add"]
    made.cluster.start(made.added().id, "etcd-9")
    outcome = await asyncio.wait_for(join.result(), 60)
    assert (outcome.outcome, made.applied) == ("promoted", ["add", "promote"])


@pytest.mark.parametrize("reason", ["nearly there", "x" * 1_900_000], ids=["short", "long"])
async def test_a_forged_note_ends_no_clock(make_scenario, reason):
    """A member that never starts is not waited for longer than `start_timeout`, and the change can say why it ended."""
    made = make_scenario(3, start_timeout="30s")
    join = await made.join()
    await wait_for_stage(join, "sync")
    await join.signal("note_progress", {"reason": reason, "phase": "replicating", "percent": 99.0})
    error, end = await asyncio.wait_for(failure(join), 60)
    assert (error, end.outcome, made.applied) == ("StartTimeout", "rolled-back", ["add", "remove"])
    assert len(end.reason) < 2000


async def test_a_member_that_started_may_sync_for_longer_than_the_clock(make_scenario):
    """The clock of the start ends with the start."""
    made = make_scenario(3, start_timeout="15s", stall_timeout="10h")
    synced = asyncio.Event()
    sync = made.cluster.sync
    made.cluster.sync = lambda: sync() if synced.is_set() else None
    join = await made.join()
    await wait_for_stage(join, "sync")
    made.cluster.start(made.added().id, "etcd-9")
    await asyncio.sleep(3)  # which are 45 s to the wait
    assert made.applied == ["add"]
    synced.set()
    outcome = await asyncio.wait_for(join.result(), 60)
    assert (outcome.outcome, made.applied) == ("promoted", ["add", "promote"])
