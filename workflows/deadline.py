"""A timeout for workflow code that is labeled in Temporal's UI and can be suspended."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

from temporalio import workflow


class Deadline:
    """The handle of a `deadline` block."""

    def __init__(self, timeout: asyncio.Timeout, summary: str) -> None:
        self._timeout = timeout
        self._summary = summary
        self._timer: asyncio.Task[None] | None = None
        #: The workflow time at which the timer fires.
        self.expires_at = 0.0

    def start(self, seconds: float) -> None:
        """Start the timer."""
        self.expires_at = workflow.time() + seconds
        self._timer = asyncio.create_task(self._expire_after(seconds))

    def stop(self) -> None:
        """Cancel the timer."""
        if self._timer:
            self._timer.cancel()

    @contextmanager
    def suspended(self) -> Iterator[None]:
        """Exclude the time spent in this block from the deadline."""
        remaining = self.expires_at - workflow.time()
        self.stop()
        yield
        self.start(remaining)

    async def _expire_after(self, seconds: float) -> None:
        if seconds > 0:
            await workflow.sleep(seconds, summary=self._summary)
        self._timeout.reschedule(0)  # in the past, so asyncio cancels the block without starting a second timer


@asynccontextmanager
async def deadline(seconds: float, summary: str) -> AsyncIterator[Deadline]:
    """
    Cancel the block after `seconds` and raise TimeoutError, as `asyncio.timeout` does.

    `asyncio.timeout` alone starts a timer without a summary, which Temporal's UI shows as a bare "1 (2h)".
    """
    async with asyncio.timeout(None) as timeout:
        handle = Deadline(timeout, summary)
        handle.start(seconds)
        try:
            yield handle
        finally:
            handle.stop()
