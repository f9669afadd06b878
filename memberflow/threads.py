"""Background calls in daemon threads, which do not prevent the process from exiting."""

from __future__ import annotations

import contextvars
from collections.abc import Callable
from concurrent.futures import Future
from threading import Thread
from typing import TypeVar

T = TypeVar("T")


def in_background(function: Callable[[], T], name: str) -> Future[T]:
    """Run `function` in a daemon thread with the given name, and return a future for its result."""

    def run(future: Future[T]) -> None:
        try:
            future.set_result(function())
        except BaseException as error:  # noqa: BLE001  (re-raised by `future.result()`)
            future.set_exception(error)
            del future  # the traceback references this frame, and the cycle would keep a socket open

    future: Future[T] = Future()
    future.set_running_or_notify_cancel()  # a thread cannot be cancelled
    # Copying the context propagates the activity's trace to the thread.
    Thread(target=contextvars.copy_context().run, args=(run, future), daemon=True, name=name).start()
    return future
