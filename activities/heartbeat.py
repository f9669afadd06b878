"""Heartbeats beside a call that blocks."""

from __future__ import annotations

import contextvars
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from threading import Event, Thread

from temporalio import activity

# The time between two heartbeats during a look or a question to Temporal.
HEARTBEAT_INTERVAL = timedelta(seconds=2)


@contextmanager
def heartbeating(*details: object) -> Iterator[None]:
    """Heartbeats `details` until the block ends. So Temporal notices a dead worker, and tolerates a slow call."""
    ended = Event()

    def beat() -> None:
        while not ended.wait(HEARTBEAT_INTERVAL.total_seconds()):
            activity.heartbeat(*details)

    context = contextvars.copy_context()
    thread = Thread(target=lambda: context.run(beat), daemon=True, name="heartbeat")
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
