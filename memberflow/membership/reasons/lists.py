"""Lists in English sentences."""

from __future__ import annotations

from collections.abc import Iterable


def join_words(words: Iterable[str]) -> str:
    """Return "a", "a and b", "a, b and c", and so on. The result is empty if there are no words."""
    *first, last = list(words) or [""]
    return f"{', '.join(first)} and {last}" if first else last
