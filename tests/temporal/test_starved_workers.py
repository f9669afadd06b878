"""A worker that is starved of CPU, or whose machine was suspended."""

from __future__ import annotations

import time
from uuid import uuid4

import pytest
from temporalio import workflow

import worker
from support.fake_etcd.faulty import FakeClusters


@workflow.defn(sandboxed=False)
class Slow:
    """Its query handler blocks for longer than the SDK's deadlock detector allows."""

    @workflow.run
    async def run(self) -> None:
        await workflow.wait_condition(lambda: False)

    @workflow.query
    def progress(self) -> str:
        time.sleep(2.5)
        return "late"


@pytest.mark.timeout(60)
async def test_slow_workflow_task_is_not_treated_as_a_deadlock(temporal, monkeypatch):
    """The SDK would interrupt the task, and would occasionally never resume that workflow."""
    monkeypatch.setattr(worker, "WORKFLOWS", (Slow,))
    queue = f"slow-{uuid4()}"
    async with worker.running_workers(worker.make_workers(temporal, FakeClusters(queue), queue, [queue])):
        slow = await temporal.start_workflow(Slow.run, id=queue, task_queue=queue)
        assert await slow.query(Slow.progress) == "late"
        await slow.terminate()
