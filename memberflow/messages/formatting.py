"""Requests and cancels as text, for a person."""

from __future__ import annotations

from typing import Any

from memberflow.messages.requests import Request

#: Two requests for the same change may differ in these fields.
NOT_COMPARED = {"cluster", "requested_by"}


def format_request_fields(request: Request) -> str:
    """The fields of the request that have a value, except cluster and requester."""
    given = request.model_dump(exclude=NOT_COMPARED)
    return ", ".join(f"{key} {format_value(getattr(request, key))}" for key in given)


def static_details(request: Request) -> str:
    """The request, and who asked, for Temporal's UI."""
    return f"{format_request_fields(request)}\n\nRequested by {request.requested_by}"


def format_value(value: Any) -> str:
    """The value of a field."""
    if isinstance(value, list | tuple):
        return " ".join(map(str, value))
    if isinstance(value, bool):
        return "on" if value else "off"
    return "not set" if value is None else str(value)


def strip_cancel_prefix(cause: str) -> str:
    """The reason of a cancel. Where a workflow cancels another one, Temporal puts its own words before it."""
    return cause.partition(" with reason: ")[2] or cause
