"""Background heartbeats for activities that make blocking requests."""

from __future__ import annotations

import contextvars
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from threading import Event, Thread

from temporalio import activity

# How often to heartbeat during a status check or a request to Temporal.
HEARTBEAT_INTERVAL = timedelta(seconds=2)


@contextmanager
def heartbeating(*details: object) -> Iterator[None]:
    """
    Heartbeat with `details` from a background thread until the block exits.

    This lets Temporal detect a dead worker quickly without timing out a slow request.
    """
    stopped = Event()

    def send_heartbeats() -> None:
        while not stopped.wait(HEARTBEAT_INTERVAL.total_seconds()):
            activity.heartbeat(*details)

    context = contextvars.copy_context()
    thread = Thread(target=lambda: context.run(send_heartbeats), daemon=True, name="heartbeat")
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()
