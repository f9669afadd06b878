"""Lists in English sentences."""

from __future__ import annotations

from collections.abc import Iterable


def join_words(words: Iterable[str]) -> str:
    """Return "a", "a and b", "a, b and c", and so on. The result is empty if there are no words."""
    *first, last = list(words) or [""]
    return f"{', '.join(first)} and {last}" if first else last


def join_sentences(sentences: Iterable[str]) -> str:
    """Join the sentences of a hint, which starts in lowercase and has no final period."""
    first, *others = sentences
    return ". ".join([first, *(sentence[0].upper() + sentence[1:] for sentence in others)])
