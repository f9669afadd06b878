"""Calls that run beside others, in threads that do not keep the process from ending."""

from __future__ import annotations

import contextvars
from collections.abc import Callable
from concurrent.futures import Future
from threading import Thread
from typing import TypeVar

T = TypeVar("T")


def in_background(call: Callable[[], T], name: str) -> Future[T]:
    """Runs `call` in a daemon thread of this name."""

    def run(future: Future[T]) -> None:
        try:
            future.set_result(call())
        except BaseException as error:  # noqa: BLE001  (the future's reader gets it)
            future.set_exception(error)
            del future  # the error leads to this frame: in a cycle with it, an open socket would stay open

    future: Future[T] = Future()
    # The trace of an activity goes on in its threads.
    Thread(target=contextvars.copy_context().run, args=(run, future), daemon=True, name=name).start()
    return future
