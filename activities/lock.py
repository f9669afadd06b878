"""
The turn of a cluster, as Temporal knows it, and the wait for it.

These activities run on the event loop and only talk to Temporal. Everything here may be repeated.
"""

from __future__ import annotations

import asyncio
from bisect import insort
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, timedelta

from temporalio import activity
from temporalio.client import WorkflowHistoryEventFilterType
from temporalio.service import RPCError

from activities.failures import reschedule_on_shutdown
from activities.temporal_client import TemporalClient
from memberflow.client.runs import Run, find, holds_lock, lock_holder
from memberflow.messages.ids import describe_change, lock_id
from memberflow.messages.lock import MUTATION_DEADLINE, LockWaiter

# Seconds between two heartbeats of a wait.
_BEAT = 20.0
# Seconds by which a turn may end later than its rest.
_MARGIN = 5.0


@dataclass
class _Line:
    """The changes of one cluster that wait for its turn at this worker."""

    cluster: str
    #: The first one waits longest.
    waiters: list[LockWaiter] = field(default_factory=list)
    #: The reason of the wait, for a person. The first change in line updates it.
    told: str = "its turn"
    #: LockActivities of changes that have closed, by their runs, and the time of the event loop at which that was seen.
    left: dict[str, float] = field(default_factory=dict)


class LockActivities:
    """Asks Temporal whose turn it is."""

    def __init__(self, temporal: TemporalClient) -> None:
        self._client = temporal.client
        self._lines: dict[str, _Line] = {}

    @activity.defn
    async def wait_for_lock(self, waiter: LockWaiter) -> str:
        """
        Returns when the turn is free. At each worker, only the change that has waited longest asks Temporal for it.

        That order is no promise: Temporal gives the turn to the first change that takes it, and the others wait again.
        Returns the run ID of the turn where a change that was reset has it already, and otherwise an empty text.
        """
        async with reschedule_on_shutdown():
            with self._in_line(waiter) as line:
                own = activity.info().workflow_run_id or ""
                lock = await self._turn(line)
                if lock and lock.run_id != waiter.left and await holds_lock(self._client, lock, own):
                    return lock.run_id
                while place := line.waiters.index(waiter):
                    activity.heartbeat(line.told)
                    await asyncio.sleep(min(place, _BEAT))  # the change before it has so long to take the turn
                while (lock := await self._turn(line)) and lock.is_open:
                    activity.heartbeat(line.told)
                    await self._end_if_left(lock, line)
                    await self._until_closed(lock)
                activity.heartbeat(line.told)
                await asyncio.sleep(_rest_after(lock) if lock else 0.0)
                return ""

    async def _turn(self, line: _Line) -> Run | None:
        """The latest turn of the cluster. None: Temporal knows none."""
        lock = await find(self._client, lock_id(line.cluster))
        line.told = _behind(lock) if lock and lock.is_open else "its turn"
        return lock

    async def _end_if_left(self, lock: Run, line: _Line) -> None:
        """
        Ends the turn of a change that has closed. Temporal cancels it, but not after a reset (server 1.32).

        A turn that outlives its rest is terminated: it is paused, or no worker has its version.
        """
        if (holder := await lock_holder(self._client, lock)) and holder.is_open:
            return
        now = asyncio.get_running_loop().time()
        since = line.left.setdefault(lock.run_id, now)
        run = self._client.get_workflow_handle(lock.workflow_id, run_id=lock.run_id)
        with suppress(RPCError):  # it has closed meanwhile
            if not lock.cancel_requested:
                await run.cancel()
            elif now - since > MUTATION_DEADLINE + _MARGIN:
                await run.terminate("it did not end by itself")

    @contextmanager
    def _in_line(self, waiter: LockWaiter) -> Iterator[_Line]:
        line = self._lines.setdefault(waiter.cluster, _Line(waiter.cluster))
        insort(line.waiters, waiter)
        try:
            yield line
        finally:
            line.waiters.remove(waiter)
            if not line.waiters:
                self._lines.pop(waiter.cluster, None)

    async def _until_closed(self, run: Run) -> None:
        """Long-polls for the close of this run, for a while. For a paused run, the SDK would poll without a pause."""
        if run.unpause:
            await asyncio.sleep(1)
            return
        events = self._client.get_workflow_handle(run.workflow_id, run_id=run.run_id).fetch_history_events(
            wait_new_event=True, event_filter_type=WorkflowHistoryEventFilterType.CLOSE_EVENT, skip_archival=True
        )
        with suppress(TimeoutError):
            await asyncio.wait_for(anext(aiter(events), None), _BEAT)

    @activity.defn
    async def holder_closed_normally(self) -> bool:
        """
        Whether the change of this turn ended by its own code, so that no act of it can be under way.

        A run that was reset did not. An act of it may be under way, whatever the new run did.
        """
        info = activity.info()
        lock = await find(self._client, info.workflow_id or "", info.workflow_run_id)
        parent = lock.info.parent_execution if lock else None
        change = await find(self._client, parent.workflow_id, parent.run_id) if parent else None
        return change is not None and change.status in ("completed", "failed", "canceled")

    @activity.defn
    async def wait_until_closed(self, workflow_id: str) -> None:
        """Returns when the change of this workflow ID has closed. A change that was deleted has."""
        async with reschedule_on_shutdown():
            while (run := await find(self._client, workflow_id)) and run.is_open:
                activity.heartbeat(f"the end of {describe_change(workflow_id)}")
                await self._until_closed(run)


def _behind(lock: Run) -> str:
    """The reason of a wait for this turn, for a person."""
    if lock.unpause:
        return f"its turn, which is paused in Temporal: {lock.unpause}"
    if lock.cancel_requested:
        return "its turn. A change that had it was ended, and a call of it may still arrive"
    return f"its turn behind {describe_change(lock.info.parent_execution.workflow_id)}"


def _rest_after(lock: Run) -> float:
    """Seconds until no act can be under way any more. 0, unless the turn itself was terminated a moment ago."""
    closed, asked = lock.info.close_time.ToDatetime(UTC), activity.info().scheduled_time
    return (
        MUTATION_DEADLINE
        if lock.status == "terminated" and closed + timedelta(seconds=MUTATION_DEADLINE) > asked
        else 0.0
    )
