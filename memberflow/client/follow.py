"""Following a change until it finishes, across workflow resets and Temporal outages."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import timedelta

from temporalio.client import Client, WorkflowFailureError
from temporalio.service import RPCError

from memberflow.client.change_status import ChangeStatus, read_change_status
from memberflow.client.errors import UNAVAILABLE, CommandError
from memberflow.client.runs import Handle
from memberflow.client.temporal_errors import describe_outage, is_access_denied, is_namespace_not_found

# Seconds without a response before Temporal is reported as unresponsive.
_OUTAGE_REPORT_DELAY = 5.0
# Seconds without a response from Temporal before following fails.
_OUTAGE_TIMEOUT = 60.0


@dataclass(frozen=True)
class TemporalUnavailable:
    """A notice that Temporal has been unresponsive for several seconds and is still being retried."""

    #: A phrase that follows the word "Temporal".
    message: str


async def follow(
    client: Client, handle: Handle, timeout: timedelta | None = None
) -> AsyncGenerator[ChangeStatus | TemporalUnavailable]:
    """
    Poll a change and yield each status, up to and including the one with the final outcome.

    Polling stops early after `timeout`, but the change is always polled at least once. Raises CommandError with
    UNAVAILABLE if Temporal stays unavailable.
    """
    now = asyncio.get_running_loop().time
    started_at = last_server_response = last_worker_response = now()
    status: ChangeStatus | None = None
    watcher = _CloseWatcher(handle)
    try:
        while True:
            try:
                status = await read_change_status(client, handle, status)
            except RPCError as error:
                request_count = 1
                if message := describe_interruption(error, now() - last_server_response):
                    yield TemporalUnavailable(message)
            else:
                request_count = status.request_count
                last_server_response = now()
                if status.view or status.end:
                    last_worker_response = last_server_response
                status = replace(status, worker_silence=last_server_response - last_worker_response)
                yield status
                if status.end:
                    return
            elapsed = now() - started_at
            remaining = float("inf") if timeout is None else timeout.total_seconds() - elapsed
            if remaining <= 0:
                return
            is_paused = status is not None and bool(status.run.unpause_hint)
            await watcher.sleep(min(poll_interval(elapsed, request_count), remaining), is_paused=is_paused)
    finally:
        watcher.stop()


class _CloseWatcher:
    """Keeps a long poll on a change, so that the sleep between two polls ends as soon as its run closes."""

    def __init__(self, handle: Handle) -> None:
        self._handle = handle
        self._long_poll: asyncio.Task[None] | None = None

    async def sleep(self, seconds: float, *, is_paused: bool) -> None:
        if is_paused:
            # The SDK would retry a long poll on a paused run about fifty times per second.
            self.stop()
        elif self._long_poll is None:
            self._long_poll = asyncio.create_task(_wait_until_closed(self._handle))
        elif self._long_poll.done():
            # A reset closes the run but not the change. The next call starts a long poll for the new run.
            self.stop()
        if self._long_poll:
            await asyncio.wait({self._long_poll}, timeout=seconds)
        else:
            await asyncio.sleep(seconds)

    def stop(self) -> None:
        if self._long_poll:
            self._long_poll.cancel()
            self._long_poll = None


def poll_interval(elapsed: float, request_count: int) -> float:
    """
    Return the seconds until the next poll, starting at 0.2 and growing with the `elapsed` seconds since the first.

    `request_count` is the number of Temporal requests in the last poll. The interval scales with it, so that following
    a long wait costs at most one request every two seconds.
    """
    return max(0.2, min(elapsed / 15, 2.4 * request_count))


def describe_interruption(error: RPCError, outage_seconds: float) -> str:
    """
    Describe a Temporal outage of this duration, or return an empty string if it is too short to report.

    If retrying is pointless, re-raise the error or raise CommandError with UNAVAILABLE.
    """
    if is_namespace_not_found(error) or is_access_denied(error):
        raise error
    if error.status.name == "NOT_FOUND":
        raise CommandError(UNAVAILABLE, f"the change no longer exists in Temporal: {error}") from error
    if outage_seconds > _OUTAGE_TIMEOUT:
        raise CommandError(
            UNAVAILABLE,
            f"gave up after {outage_seconds:.0f}s because Temporal {describe_outage(error)}",
            "reattach with `memberflow watch` once Temporal is back; the change resumes automatically",
        ) from error
    return f"{describe_outage(error)} (retrying)" if outage_seconds > _OUTAGE_REPORT_DELAY else ""


async def _wait_until_closed(handle: Handle) -> None:
    """Long-poll until the run closes. The SDK raises RuntimeError if the run has just been paused."""
    with suppress(WorkflowFailureError, RPCError, RuntimeError):
        await handle.result()
