"""Runs activities for workflows. A cancel and a time-out reach them, and a failure becomes a Stop."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from typing import Any, TypeVar, overload

from temporalio import workflow
from temporalio.exceptions import ActivityError, ApplicationError, CancelledError, FailureError, TimeoutType
from temporalio.exceptions import TimeoutError as TemporalTimeout

from activities.clusters_file import ClusterConfig
from activities.status_checks import StatusChecks
from memberflow.membership.failures import Failure
from memberflow.membership.reason import Reason
from memberflow.messages.activity_io import MutationResult

S = TypeVar("S")
A = TypeVar("A")
T = TypeVar("T")


class Stop(ApplicationError):
    """Raised where a workflow can't go on, with the reason."""

    def __init__(self, reason: Reason) -> None:
        super().__init__(reason.message, reason.hint, type=reason.code, non_retryable=True)
        self.reason = reason


@overload
async def run(
    activity: Callable[[S, A], Awaitable[T]],
    argument: A,
    limits: workflow.ActivityConfig,
    summary: str,
    task_queue: str | None = None,
) -> T: ...


@overload
async def run(
    activity: Callable[[S, A], T],
    argument: A,
    limits: workflow.ActivityConfig,
    summary: str,
    task_queue: str | None = None,
) -> T: ...


async def run(
    activity: Any, argument: object, limits: workflow.ActivityConfig, summary: str, task_queue: str | None = None
) -> Any:
    """The result of an activity. Raises Stop where it fails."""
    return await result_of(start(activity, argument, limits, summary, task_queue))


async def load_cluster_config(cluster: str) -> ClusterConfig:
    """Reads all that a workflow needs from this worker's clusters file. A local activity costs one event."""
    within = timedelta(minutes=1)
    return await result_of(
        workflow.start_local_activity_method(StatusChecks.load_cluster_config, cluster, start_to_close_timeout=within)
    )


async def result_of(activity: workflow.ActivityHandle[T]) -> T:
    """
    The result of an activity that was started. Raises Stop where it fails.

    After a cancel or a time-out it waits until the activity has ended, and then raises CancelledError. The SDK alone
    would return the result of an activity that still completes. Otherwise it would raise an ActivityError, which
    `asyncio.timeout` does not turn into a TimeoutError.
    """
    before = cancels()
    try:
        result = await activity
    except FailureError as error:  # a local activity has no ActivityError around it
        if cancels() == before:
            raise stop_of(error) from None
    else:
        if cancels() == before:
            return result
    raise asyncio.CancelledError


def start(
    activity: Any,
    argument: object,
    limits: workflow.ActivityConfig,
    summary: str,
    task_queue: str | None = None,
    result_type: type | None = None,
) -> workflow.ActivityHandle[Any]:
    """Starts an activity. A cancel waits until the activity has ended, except with the limits WATCH."""
    config: workflow.ActivityConfig = {
        "cancellation_type": workflow.ActivityCancellationType.WAIT_CANCELLATION_COMPLETED,
        **limits,
        "task_queue": task_queue,
        "summary": summary[:200],
    }
    if priority := limits.get("priority"):  # by itself, it would drop the workflow's fairness key
        config["priority"] = replace(workflow.info().priority, priority_key=priority.priority_key)
    return workflow.start_activity(activity, args=[argument], result_type=result_type, **config)


def cancels() -> int:
    """The number of cancels of the running task: by a person, or by a time-out whose block has not ended yet."""
    task = asyncio.current_task()
    assert task
    return task.cancelling()


def raise_if_cancelled() -> None:
    """Raises CancelledError in a workflow that was cancelled, although the cancel was too late for the step before."""
    if workflow.cancellation_reason() is not None:
        raise asyncio.CancelledError


async def uninterruptible(work: Coroutine[Any, Any, T]) -> T:
    """Runs work to its end, and returns its result. Neither a cancel nor a time-out interrupts it."""
    task = asyncio.create_task(work)
    while not task.done():
        with suppress(asyncio.CancelledError):
            await workflow.wait([task])
    return task.result()


def stop_of(error: FailureError) -> Stop:
    """The Stop for a failed activity. Its reason is the first named error among the causes, or the last cause."""
    cause: BaseException = error
    while cause.__cause__ is not None and not (isinstance(cause, ApplicationError) and cause.type):
        cause = cause.__cause__
    if isinstance(cause, TemporalTimeout) and cause.type is TimeoutType.SCHEDULE_TO_START:
        hint = "start a worker for this cluster's task queue: `memberflow worker --serve QUEUE`"
        return Stop(Reason("no worker took the work in time", hint, Failure.NO_WORKER))
    if isinstance(cause, ApplicationError):
        hint = str(cause.details[0]) if cause.details else ""
        return Stop(Reason(cause.message, hint, cause.type or Failure.ACTIVITY_FAILED))
    return Stop(Reason(str(cause), code=type(cause).__name__))


def report_of(error: ActivityError) -> MutationResult:
    """
    The report of an act that failed without returning one.

    The last heartbeat before the call names the member that gets it. An act that timed out or was cancelled without
    that heartbeat has sent nothing.
    """
    reason, cause = stop_of(error).reason, error.cause
    told = cause.last_heartbeat_details if isinstance(cause, TemporalTimeout) else ()
    receiver = str(told[1]) if len(told) == 2 else ""
    if isinstance(cause, TemporalTimeout | CancelledError) and not receiver:
        return MutationResult(sent=False, applied="no", reason=reason)
    return MutationResult(sent=True, applied="maybe", reason=reason, sent_to=receiver)
