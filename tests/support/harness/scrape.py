"""Scrapes and parses a worker's Prometheus metrics."""

from __future__ import annotations

import re
from dataclasses import dataclass

from memberflow.local import loopback

_SERIES = re.compile(r"^([a-zA-Z_:][\w:]*)(?:\{(.*)\})? (\S+)$", re.MULTILINE)
_LABEL = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)"')
_HELP = re.compile(r"^# HELP (\S+) (.+)$", re.MULTILINE)


@dataclass(frozen=True)
class Series:
    """One sample of a metric."""

    name: str
    labels: dict[str, str]
    value: float


class Scrape:
    """The result of one scrape."""

    def __init__(self, text: str) -> None:
        self.series = [
            Series(name, dict(_LABEL.findall(labels)), float(v)) for name, labels, v in _SERIES.findall(text)
        ]
        #: The help text of each metric, by its name without a type suffix.
        self.help_texts = dict(_HELP.findall(text))

    def value(self, name: str, **labels: str) -> float:
        """Return the sum of the series that have these labels. Raise KeyError if there are none."""
        values = [s.value for s in self.series if s.name == name and labels.items() <= s.labels.items()]
        if not values:
            raise KeyError(f"{name} {labels}")
        return sum(values)

    def get(self, name: str, **labels: str) -> float | None:
        """Return the same as `value`, or None if there is no such series."""
        try:
            return self.value(name, **labels)
        except KeyError:
            return None

    def memberflow_series(self) -> list[Series]:
        return [s for s in self.series if s.name.startswith("memberflow_")]


def scrape(url: str) -> Scrape:
    return Scrape(loopback.get(f"{url}/metrics", timeout=15).decode())
