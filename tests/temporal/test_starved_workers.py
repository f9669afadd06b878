"""A worker that gets no processor for a while, or whose machine was paused."""

from __future__ import annotations

import time
from uuid import uuid4

import pytest
from temporalio import workflow

import worker
from support.fake_etcd.faulty import FakeClusters


@workflow.defn(sandboxed=False)
class Slow:
    """Its answer takes longer than the SDK lets a step of a workflow last."""

    @workflow.run
    async def run(self) -> None:
        """Never ends."""
        await workflow.wait_condition(lambda: False)

    @workflow.query
    def progress(self) -> str:
        """Comes late."""
        time.sleep(2.5)
        return "late"


@pytest.mark.timeout(60)
async def test_a_slow_step_is_not_taken_for_a_deadlock(temporal, monkeypatch):
    """The SDK would break it off, and now and then never go on with that workflow."""
    monkeypatch.setattr(worker, "WORKFLOWS", (Slow,))
    queue = f"slow-{uuid4()}"
    async with worker.running_workers(worker.make_workers(temporal, FakeClusters(queue), queue, [queue])):
        slow = await temporal.start_workflow(Slow.run, id=queue, task_queue=queue)
        assert await slow.query(Slow.progress) == "late"
        await slow.terminate()
