"""Extracts all text that Temporal stores for a workflow."""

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
