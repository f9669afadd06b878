"""The private parts of the Temporal SDK that the worker relies on. An upgrade of the SDK may remove them."""

from __future__ import annotations

from uuid import uuid4

from temporalio.worker import Worker

from worker import WORKFLOWS, sandbox


async def test_sdk_has_the_private_deadlock_timeout_that_the_worker_disables(temporal):
    """Without it, the worker would silently keep the deadlock detector. See `_make_worker`."""
    async with Worker(temporal, task_queue=uuid4().hex, workflows=WORKFLOWS, workflow_runner=sandbox()) as worker:
        assert worker._workflow_worker._deadlock_timeout_seconds == 2
