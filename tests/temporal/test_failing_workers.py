"""A change with which the workers can't go on, as after the return to an older version."""

from __future__ import annotations

from typing import Any

from temporalio import workflow
from temporalio.worker import Worker

from memberflow.cli.progress import describe_progress
from memberflow.client.change_status import read_change_status
from memberflow.client.control import cancel_pending_error
from memberflow.client.errors import UNAVAILABLE
from memberflow.messages.ids import change_id
from support.fake_etcd.scenarios import until


@workflow.defn(name="JoinMember", sandboxed=False)
class OtherCode:
    """Its error fails the workflow task, and Temporal tries that again for ever."""

    @workflow.run
    async def run(self, request: dict[str, Any]) -> None:
        """Never gets anywhere."""
        raise RuntimeError("other code")


async def test_it_is_not_called_a_missing_worker(temporal):
    """Whoever starts another worker of that kind would wait for ever."""
    async with Worker(temporal, task_queue="old", workflows=[OtherCode]):
        join = await temporal.start_workflow("JoinMember", {}, id=change_id("prod", "join", "old"), task_queue="old")

        async def failing():
            seen = await read_change_status(temporal, join)
            return seen if seen.run.workflow_task_failing else None

        seen = await until(failing, "the third attempt")
        assert str(describe_progress(seen)).startswith("the join of old: the workers fail at its next step")
        kept = cancel_pending_error(seen)
        assert (kept.code, "Did a later version begin it?" in kept.hint) == (UNAVAILABLE, True)
        await join.terminate()
