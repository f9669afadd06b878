"""
The turn: one change of a cluster at a time.

It is a child workflow of the change that has it, under the cluster's name, and Temporal runs one workflow per ID.
However the change ends, Temporal cancels its turn.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from datetime import timedelta

from temporalio import workflow
from temporalio.common import Priority
from temporalio.exceptions import ApplicationError, FailureError, WorkflowAlreadyStartedError

from activities.lock import LockActivities
from memberflow.membership.failures import Failure
from memberflow.messages.ids import lock_id
from memberflow.messages.lock import MUTATION_DEADLINE, ChangeRun, LockWaiter
from memberflow.messages.queues import URGENT, fairness_key
from workflows.activity_options import WATCH
from workflows.base import ClusterWorkflow
from workflows.run_activity import cancels, uninterruptible


@workflow.defn
class ClusterLock:
    """Open while a change has the turn of its cluster."""

    def __init__(self) -> None:
        #: The run of the change that gave the turn back. None: no run has.
        self._left_by: ChangeRun | None = None

    @workflow.signal(description="Its change lets others go first, and has no call under way")
    def leave(self, change: ChangeRun) -> None:
        parent = workflow.info().parent
        if parent and parent.workflow_id == change.workflow_id:
            self._left_by = change

    @workflow.run
    async def run(self) -> None:
        parent = workflow.info().parent
        if parent is None:
            raise ApplicationError("only a change takes a turn", type=Failure.INVALID_REQUEST, non_retryable=True)
        try:
            await workflow.wait_condition(lambda: self._left_by is not None)
            is_free = self._left_by == ChangeRun(parent.workflow_id, parent.run_id)  # otherwise the change was reset
        except asyncio.CancelledError:  # the change has closed
            within = timedelta(seconds=5)
            is_free = await workflow.execute_local_activity_method(
                LockActivities.holder_closed_normally, start_to_close_timeout=within
            )
        if not is_free:
            why = "a call of a change that was ended from outside may still arrive"
            await uninterruptible(workflow.sleep(MUTATION_DEADLINE, summary=why))


class Lock:
    """The turn of a cluster, for one change of it. It ends with the change."""

    def __init__(self, change: ClusterWorkflow) -> None:
        self._change = change
        #: The run of the turn that the change has, as far as it knows. Empty: none. Each act asks Temporal.
        self._run_id = ""
        #: The run of the turn that the change gave back last. It may take a moment to close.
        self._left = ""

    async def take(self, *, is_free: bool = False) -> bool:
        """Waits until the change has the turn. Returns True if it had to wait. `is_free`: it was free just now."""
        change, since, has_waited = self._change, workflow.time(), False
        if is_free:
            self._run_id = await self._start()
        while not self._run_id:
            has_waited = True
            waiter = LockWaiter(since, change.cluster, workflow.info().workflow_id, self._left)
            # A change that was reset may have the turn already. Otherwise the turn is free now.
            self._run_id = (
                await change.run(LockActivities.wait_for_lock, waiter, WATCH, "its turn") or await self._start()
            )
        return has_waited

    async def take_again(self) -> None:
        """Takes the turn again, after an act has found that the change lost it."""
        self._run_id = ""
        await self.take()

    async def leave(self) -> None:
        """Lets other changes go first."""
        self._left, self._run_id, info, before = self._run_id, "", workflow.info(), cancels()
        lock = workflow.get_external_workflow_handle_for(ClusterLock.run, lock_id(self._change.cluster))
        with suppress(FailureError):  # it was ended from outside
            await uninterruptible(lock.signal(ClusterLock.leave, ChangeRun(info.workflow_id, info.run_id)))
        if cancels() > before:
            raise asyncio.CancelledError

    async def _start(self) -> str:
        """Takes the turn, and returns its run ID. Empty: another change was faster."""
        cluster, before = self._change.cluster, cancels()
        starting = workflow.start_child_workflow(
            ClusterLock.run,
            id=lock_id(cluster),
            parent_close_policy=workflow.ParentClosePolicy.REQUEST_CANCEL,
            priority=Priority(priority_key=URGENT, fairness_key=fairness_key(cluster)),
            static_summary=f"Whose turn it is to change {cluster}: one change at a time",
        )
        taken = ""
        with suppress(WorkflowAlreadyStartedError):
            # A cancel that reached it would be lost to the change.
            taken = (await uninterruptible(starting)).first_execution_run_id or ""
        if cancels() > before:
            raise asyncio.CancelledError
        return taken
