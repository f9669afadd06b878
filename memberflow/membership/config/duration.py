"""Parse and format durations such as `500ms`, `30s`, `10m`, `2h` and `1h30m`, and report clock skew."""

from __future__ import annotations

import re
from datetime import timedelta
from typing import Annotated

from pydantic import BeforeValidator, PlainSerializer

_SECONDS_PER_UNIT = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}
_NUMBER_AND_UNIT = re.compile(r"(\d+(?:\.\d+)?)(ms|s|m|h|d)")
# The largest clock skew, in seconds, that does not cause a warning.
_MAX_CLOCK_SKEW = 10.0


def parse_duration(value: object) -> timedelta:
    """
    Parse a duration string. A `timedelta` is returned unchanged.

    Raises ValueError for any other value.
    """
    if isinstance(value, timedelta):
        return value
    text = value.strip() if isinstance(value, str) else ""
    parts = _NUMBER_AND_UNIT.findall(text)
    if not parts or "".join(number + unit for number, unit in parts) != text:
        raise ValueError(f'{value!r} is not a duration (expected a value such as "90s", "10m" or "1h30m")')
    try:
        return timedelta(seconds=sum(float(number) * _SECONDS_PER_UNIT[unit] for number, unit in parts))
    except OverflowError:
        raise ValueError(f"{value!r} is too long") from None


def format_duration(value: timedelta) -> str:
    """Format a duration compactly, rounded to milliseconds, in a form that `parse_duration` accepts."""
    remaining_ms = round(value.total_seconds() * 1000)
    text = ""
    for unit, unit_ms in (("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)):
        count, remaining_ms = divmod(remaining_ms, unit_ms)
        text += f"{count}{unit}" if count else ""
    return text or "0s"


Duration = Annotated[
    timedelta,
    BeforeValidator(parse_duration, json_schema_input_type=str),
    PlainSerializer(format_duration, return_type=str),
]


def describe_clock_skew(machine: str, local_start: float, server_time: float, local_end: float) -> str:
    """
    Return a warning if the clock on `machine` differs from Temporal's by more than ten seconds, or else "".

    `server_time` is a timestamp that Temporal took at some point between `local_start` and `local_end`, which were
    read from the local clock. All three are Unix times in seconds.
    """
    skew = min(max(server_time, local_start), local_end) - server_time
    if abs(skew) <= _MAX_CLOCK_SKEW:
        return ""
    return f"the clock on {machine} is {abs(skew):.0f}s {'ahead of' if skew > 0 else 'behind'} the Temporal server"
