"""Format requests and cancellation reasons for display."""

from __future__ import annotations

from typing import Any

from memberflow.payloads.requests import Request

#: Fields that are ignored when deciding whether two requests describe the same change.
IGNORED_IN_COMPARISON = {"cluster", "requested_by", "from_exec"}


def format_request_fields(request: Request) -> str:
    """Format the request's required and non-default fields, except for the cluster and the requester."""
    fields = request.model_dump(exclude=IGNORED_IN_COMPARISON)
    return ", ".join(f"{key} {format_value(getattr(request, key))}" for key in fields)


def static_details(request: Request) -> str:
    """Return the workflow's static details for the Temporal UI: the request and the requester."""
    return f"{format_request_fields(request)}\n\nRequested by {request.requested_by}"


def format_value(value: Any) -> str:
    """Format the value of a request field."""
    if isinstance(value, list | tuple):
        return " ".join(map(str, value))
    if isinstance(value, bool):
        return "on" if value else "off"
    return "not set" if value is None else str(value)


def strip_cancel_prefix(cause: str) -> str:
    """Return a cancellation reason without the prefix that Temporal adds when one workflow cancels another."""
    return cause.partition(" with reason: ")[2] or cause
