"""A caller that triggers the same warning repeatedly cannot flood the worker's log."""

from __future__ import annotations

import logging

from memberflow.logs import RateLimitFilter


class Log:
    """A rate-limited log with a fake clock."""

    def __init__(self):
        self.now = 0.0
        self._filter = RateLimitFilter(lambda: self.now)

    def lines(self, *texts, level=logging.WARNING):
        """Log the texts, and return those that pass the filter."""
        records = [logging.LogRecord("memberflow", level, "", 1, text, (), None) for text in texts]
        return [record.getMessage() for record in records if self._filter.filter(record)]


def test_repeated_warnings_are_suppressed_and_counted():
    """Lines that differ only in IDs count as repeats. The count is appended to the first such line after a minute."""
    log = Log()
    texts = [f"activity failed: memberflow:prod:join:etcd-{n} run 0a1b-{n}" for n in range(1000)]
    assert log.lines(*texts) == texts[:20]
    log.now = 61.0
    assert log.lines(texts[0]) == [f"{texts[0]} (980 similar lines suppressed)"]
    assert log.lines(texts[1]) == [texts[1]]


def test_flood_does_not_suppress_other_lines():
    log = Log()
    log.lines(*["the same"] * 1000)
    assert log.lines("another") == ["another"]
    assert len(log.lines(*["stage"] * 1000, level=logging.INFO)) == 1000


def test_memory_is_bounded_for_distinct_messages():
    """Callers control part of many messages."""
    log = Log()
    log.lines(*(chr(0x4E00 + n) for n in range(5000)), *(chr(0x4E00 + n) + "x" * 100_000 for n in range(100)))
    assert len(log._filter._windows) <= 1000
    assert max(len(text) for _, text in log._filter._windows) <= 500
