"""A fake clock."""

from __future__ import annotations


class Clock:
    """A replacement for `time.monotonic` that the test advances by setting `now`."""

    now = 1000.0

    def __call__(self) -> float:
        return self.now
