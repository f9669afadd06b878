"""The clock and the executor of the etcd layer. The model check replaces them, to run it in virtual time."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from typing import TypeVar

from memberflow.threads import in_background

T = TypeVar("T")


class Scheduler:
    """Real time and real threads. All times are in seconds."""

    def now(self) -> float:
        """Return the monotonic time."""
        return time.monotonic()

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def gather(self, functions: Iterable[Callable[[], T]]) -> list[T]:
        """Call the functions concurrently, and return their results in order."""
        futures = [in_background(function, "etcd") for function in functions]
        return [future.result() for future in futures]
