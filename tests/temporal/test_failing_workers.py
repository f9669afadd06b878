"""A change whose workflow task keeps failing, as it may after the workers are downgraded."""

from __future__ import annotations

from typing import Any

from temporalio import workflow
from temporalio.worker import Worker

from memberflow.cli.progress import describe_progress
from memberflow.client.change_status import read_change_status
from memberflow.client.control import cancel_pending_error
from memberflow.client.errors import UNAVAILABLE
from memberflow.payloads.ids import change_id
from support.fake_etcd.scenarios import until


@workflow.defn(name="JoinMember", sandboxed=False)
class IncompatibleJoin:
    """Fails its workflow task, which Temporal retries forever."""

    @workflow.run
    async def run(self, request: dict[str, Any]) -> None:
        raise RuntimeError("incompatible workflow code")


async def test_failing_workflow_task_is_not_reported_as_a_missing_worker(temporal):
    """Starting another worker of the same version would not help."""
    async with Worker(temporal, task_queue="old", workflows=[IncompatibleJoin]):
        join = await temporal.start_workflow("JoinMember", {}, id=change_id("prod", "join", "old"), task_queue="old")

        async def failing_status():
            status = await read_change_status(temporal, join)
            return status if status.run.workflow_task_failing else None

        status = await until(failing_status, "the third attempt of the workflow task")
        assert str(describe_progress(status)).startswith("The join of old: the workflow task keeps failing")
        error = cancel_pending_error(status)
        assert (error.code, "if a newer version started this change" in error.hint) == (UNAVAILABLE, True)
        await join.terminate()
