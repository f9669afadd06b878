"""Extracts payloads and summaries from workflow histories."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator
from typing import Any

from support.harness.core import Harness


def history(harness: Harness, workflow_id: str) -> Iterator[str]:
    """Yield the workflow's history as printed by the Temporal CLI, followed by each decoded payload."""
    events = harness.temporal("workflow", "show", "--workflow-id", workflow_id)
    yield json.dumps(events)
    yield from payloads(events)


def payloads(node: Any) -> Iterator[str]:
    match node:
        case {"data": str(data)}:
            yield base64.b64decode(data).decode(errors="replace")
        case dict():
            for value in node.values():
                yield from payloads(value)
        case list():
            for value in node:
                yield from payloads(value)


def scheduled_activities(events: list[dict[str, Any]]) -> list[tuple[str, str | None]]:
    """Return the type and the summary of each scheduled activity, given history events in Temporal's JSON format."""
    return [
        (attributes["activityType"]["name"], _summary(event))
        for event in events
        if (attributes := event.get("activityTaskScheduledEventAttributes"))
    ]


def timer_summaries(events: list[dict[str, Any]]) -> list[str | None]:
    """Return the summary of each timer, or None for a timer without one."""
    return [_summary(event) for event in events if "timerStartedEventAttributes" in event]


def _summary(event: dict[str, Any]) -> str | None:
    return next(map(json.loads, payloads(event.get("userMetadata", {}).get("summary"))), None)
