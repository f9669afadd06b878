"""Formats measurements as the Markdown tables of docs/benchmarks.md."""

from __future__ import annotations

import statistics
from collections.abc import Iterable, Sequence


def summarize(values: Sequence[float], template: str = "{:.2f}") -> str:
    """Format the values as `median (min to max)`."""
    if not values:
        return "-"
    median, low, high = (template.format(v) for v in (statistics.median(values), min(values), max(values)))
    return median if low == high else f"{median} ({low} to {high})"


def print_table(title: str, headings: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    heading, *body = ("| " + " | ".join(cells) + " |" for cells in (headings, *rows))
    print(f"\n{title}\n", heading, "|" + "---|" * len(headings), *body, sep="\n", flush=True)
