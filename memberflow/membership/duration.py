"""Durations as operators write them: `500ms`, `30s`, `10m`, `2h`, `1h30m`."""

from __future__ import annotations

import re
from datetime import timedelta
from typing import Annotated

from pydantic import BeforeValidator, PlainSerializer

_UNITS = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}
_PART = re.compile(r"(\d+(?:\.\d+)?)(ms|s|m|h|d)")
# Seconds by which two clocks may differ before that matters to anybody.
_CLOCKS_DIFFER = 10.0


def parse_duration(value: object) -> timedelta:
    """
    The duration that `value` spells.

    Raises ValueError, with an example, for anything else.
    """
    if isinstance(value, timedelta):
        return value
    text = value.strip() if isinstance(value, str) else ""
    parts = _PART.findall(text)
    if not parts or "".join(number + unit for number, unit in parts) != text:
        raise ValueError(f'{value!r} is not a duration: write it like "90s", "10m" or "1h30m"')
    try:
        return timedelta(seconds=sum(float(number) * _UNITS[unit] for number, unit in parts))
    except OverflowError:
        raise ValueError(f"{value!r} is too long") from None


def format_duration(value: timedelta) -> str:
    """The shortest spelling that `parse_duration` reads back, to the millisecond."""
    rest = round(value.total_seconds() * 1000)
    text = ""
    for unit, size in (("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)):
        number, rest = divmod(rest, size)
        text += f"{number}{unit}" if number else ""
    return text or "0s"


Duration = Annotated[
    timedelta,
    BeforeValidator(parse_duration, json_schema_input_type=str),
    PlainSerializer(format_duration, return_type=str),
]


def describe_clock_skew(whose: str, began: float, theirs: float, ended: float) -> str:
    """
    A warning where a clock differs from Temporal's by more than ten seconds. Otherwise empty.

    Temporal's stamp `theirs` was made between `began` and `ended`. All are seconds since 1970.
    """
    ahead = min(max(theirs, began), ended) - theirs
    if abs(ahead) <= _CLOCKS_DIFFER:
        return ""
    return f"the clock of {whose} is {abs(ahead):.0f} s {'ahead of' if ahead > 0 else 'behind'} Temporal's"
