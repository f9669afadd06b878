"""Structured logging: JSON lines on stderr, tagged with the workflow, run, activity and attempt."""

from __future__ import annotations

import logging
import re
import sys
import time
from collections.abc import Callable, MutableMapping
from dataclasses import dataclass
from threading import Lock
from typing import Any

import structlog
from temporalio import activity, workflow
from temporalio.worker import ActivityInboundInterceptor, ExecuteActivityInput, Interceptor

from memberflow.payloads.ids import is_change_id, parse_change_id

# Rate limits: how many similar lines are written per minute, and how many distinct messages are tracked.
_MAX_LINES_PER_MINUTE = 20
_MAX_TRACKED_MESSAGES = 1000
_MAX_FINGERPRINT_LENGTH = 500
# Messages that differ only in numbers and IDs count as similar.
_NUMBERS_AND_IDS = re.compile(r"[0-9a-f]*\d[0-9a-f-]*")

_SDK_KEY_RENAMES = {"workflow_run_id": "run_id", "activity_type": "activity"}

#: The keys that a log line can have, in output order. Any other key is dropped, which keeps the schema stable.
LOG_KEYS = (
    *("timestamp", "level", "logger", "event"),
    *("cluster", "member", "workflow_id", "run_id", "workflow_type", "activity", "attempt"),
    *("stage", "mutation", "applied", "error", "code", "reason"),
    *("temporal", "serves", "clusters", "namespace", "task_queue", "exception"),
)


def set_up_logs(level: int = logging.INFO) -> None:
    """
    Send every log record of this process to stderr, as one JSON object per line.

    Workflow code must log through `workflow.logger`, which suppresses records during replay.
    """
    workflow.logger.workflow_info_on_message = False
    activity.logger.activity_info_on_message = False
    shared_processors: list[Any] = [
        structlog.contextvars.merge_contextvars,
        structlog.stdlib.add_log_level,
        structlog.stdlib.add_logger_name,
        structlog.stdlib.ExtraAdder(),
        _flatten_temporal_context,
        _add_cluster_and_member,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        structlog.processors.format_exc_info,
    ]
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=shared_processors,
            processors=[
                structlog.stdlib.ProcessorFormatter.remove_processors_meta,
                _drop_unknown_keys,
                structlog.processors.JSONRenderer(default=str),
            ],
        )
    )
    handler.addFilter(RateLimitFilter())
    logging.basicConfig(handlers=[handler], level=level, force=True)
    structlog.configure(
        processors=[*shared_processors, structlog.stdlib.ProcessorFormatter.wrap_for_formatter],
        logger_factory=structlog.stdlib.LoggerFactory(),
        wrapper_class=structlog.stdlib.BoundLogger,
    )


@dataclass
class _Window:
    """One minute of similar lines."""

    started_at: float
    #: How many lines it has had, including the suppressed ones.
    lines: int = 0


class RateLimitFilter(logging.Filter):
    """
    A thread-safe filter that limits how many similar warnings and errors are logged per minute.

    A client can make a worker log the same message a thousand times per second. The first similar line after the
    minute is over reports how many were suppressed.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__()
        self._clock = clock
        self._lock = Lock()
        # By logger and message fingerprint, with the least recently used first.
        self._windows: dict[tuple[str, str], _Window] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        if record.levelno < logging.WARNING:
            return True
        message = record.msg["event"] if isinstance(record.msg, dict) else record.getMessage()
        fingerprint = _NUMBERS_AND_IDS.sub("", str(message))[:_MAX_FINGERPRINT_LENGTH]
        with self._lock:
            is_allowed, suppressed = self._count((record.name, fingerprint))
        if suppressed:
            message = f"{message} ({suppressed} similar lines suppressed)"
            record.msg = {**record.msg, "event": message} if isinstance(record.msg, dict) else message
            record.args = ()
        return is_allowed

    def _count(self, key: tuple[str, str]) -> tuple[bool, int]:
        """Count a line. Return whether to log it, and how many were suppressed in a window that has just ended."""
        now = self._clock()
        window = self._windows.pop(key, _Window(now))
        suppressed = 0
        if now - window.started_at >= 60:
            suppressed = max(0, window.lines - _MAX_LINES_PER_MINUTE)
            window = _Window(now)
        window.lines += 1
        self._windows[key] = window
        if len(self._windows) > _MAX_TRACKED_MESSAGES:
            least_recent = next(iter(self._windows))
            del self._windows[least_recent]
        return window.lines <= _MAX_LINES_PER_MINUTE, suppressed


class ActivityLogContext(Interceptor):
    """Adds an activity's identity, cluster and member to every record that is logged while it runs."""

    def intercept_activity(self, next: ActivityInboundInterceptor) -> ActivityInboundInterceptor:
        return _ActivityLogContext(next)


class _ActivityLogContext(ActivityInboundInterceptor):
    async def execute_activity(self, input: ExecuteActivityInput) -> Any:
        info = activity.info()
        target = _target_fields(input.args[0]) if input.args else {}
        with structlog.contextvars.bound_contextvars(
            workflow_id=info.workflow_id,
            run_id=info.workflow_run_id,
            activity=info.activity_type,
            attempt=info.attempt,
            **target,
        ):
            return await self.next.execute_activity(input)


def _target_fields(argument: Any) -> dict[str, str]:
    """Return the cluster and member of an activity's input, as far as it has them."""
    fields = {key: getattr(argument, key, "") for key in ("cluster", "member")}
    return {key: value for key, value in fields.items() if value}


def _add_cluster_and_member(_: Any, __: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """Fill in the cluster and member from the workflow ID of a change. An apply has no member."""
    workflow_id = event.get("workflow_id")
    if workflow_id and is_change_id(workflow_id):
        change = parse_change_id(workflow_id)
        event.setdefault("cluster", change.cluster)
        if change.member:
            event.setdefault("member", change.member)
    return event


def _drop_unknown_keys(_: Any, __: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    return {key: event[key] for key in LOG_KEYS if key in event}


def _flatten_temporal_context(_: Any, __: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    for key in ("temporal_workflow", "temporal_activity"):
        for name, value in (event.pop(key, None) or {}).items():
            event.setdefault(_SDK_KEY_RENAMES.get(name, name), value)
    return event
