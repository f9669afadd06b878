"""The failures with which activities end early: after an error, a cancel, or the stop of their worker."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from datetime import timedelta

from temporalio import activity
from temporalio.exceptions import ApplicationError, ApplicationErrorCategory, CancelledError

from memberflow.membership.errors import MemberflowError


@contextmanager
def as_application_errors(*, is_final: Callable[[MemberflowError], bool] = lambda _: False) -> Iterator[None]:
    """LockActivities a MemberflowError into an ApplicationError of its name. Temporal retries it, unless it `is_final`."""
    try:
        yield
    except MemberflowError as error:
        never_again = is_final(error)
        raise ApplicationError(str(error), error.hint, type=error.name, non_retryable=never_again) from error


@asynccontextmanager
async def reschedule_on_shutdown() -> AsyncIterator[None]:
    """Moves an activity on the event loop to another worker when this one stops: at once, as a benign failure."""
    stopping = asyncio.create_task(_cancel_at_shutdown(asyncio.current_task()))
    try:
        yield
    except asyncio.CancelledError:
        if activity.is_worker_shutdown():
            raise benign_retry("WorkerShutdown", "the worker stops, and another worker goes on", timedelta(0)) from None
        raise
    finally:
        stopping.cancel()


async def _cancel_at_shutdown(task: asyncio.Task[object] | None) -> None:
    await activity.wait_for_worker_shutdown()
    if task:
        task.cancel()


def raise_if_interrupted(what: str) -> None:
    """Ends an activity in a thread, between two of its steps, when it is cancelled or its worker stops."""
    if activity.is_cancelled():
        raise CancelledError(f"{what} was cancelled")
    if activity.is_worker_shutdown():
        raise benign_retry("WorkerShutdown", f"the worker stops, and {what} goes on at another worker", timedelta(0))


def benign_retry(kind: str, message: str, delay: timedelta) -> ApplicationError:
    """A benign failure: the next attempt goes on after `delay`."""
    return ApplicationError(message, type=kind, next_retry_delay=delay, category=ApplicationErrorCategory.BENIGN)
