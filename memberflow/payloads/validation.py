"""Format Pydantic validation errors as short messages that name the field and what is expected."""

from __future__ import annotations

from collections.abc import Callable

from pydantic import ValidationError

from memberflow.membership.reasons.escaping import escape_control_chars

_MESSAGE_BY_ERROR_TYPE = {
    "extra_forbidden": "unknown key",
    "missing": "is required",
    "tuple_type": "should be a list",
    "dict_type": "should be a table",
    "model_type": "should be an object with named fields",
    "too_short": "should have at least one item",
}

# The caller controls the number of errors and the length of unknown keys. Temporal rejects a failure that is megabytes
# in size, so without these limits a change with such a request could never finish.
_MAX_ERRORS = 5
_MAX_TEXT_LENGTH = 300


Location = tuple[int | str, ...]


def format_validation_error(error: ValidationError, suggest: Callable[[Location], str] = lambda _: "") -> str:
    """
    Format the first few validation errors as `field: message`, separated by semicolons.

    `suggest` returns advice for the unknown key at a location, or an empty string.
    """
    errors = error.errors(include_url=False, include_input=False)
    # An invalid item also makes its list too short. Report only the item's own error.
    parent_locations = {e["loc"][:-1] for e in errors}
    relevant = [e for e in errors if not (e["type"] == "too_short" and e["loc"] in parent_locations)]
    messages = [_format_error(e["loc"], e["type"], e["msg"], suggest) for e in relevant[:_MAX_ERRORS]]
    if len(relevant) > _MAX_ERRORS:
        messages.append(f"and {len(relevant) - _MAX_ERRORS} more")
    return "; ".join(messages)


def _format_error(location: Location, error_type: str, message: str, suggest: Callable[[Location], str]) -> str:
    text = _truncate(_MESSAGE_BY_ERROR_TYPE.get(error_type, message.removeprefix("Value error, ")))
    advice = suggest(location) if error_type == "extra_forbidden" else ""
    if advice:
        text += f" ({advice})"
    # Such as `.members[0].name`. Pydantic appends "[key]" to the location of an invalid key.
    path = "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in location if part != "[key]")
    if not path:
        return text
    field = _truncate(escape_control_chars(path.lstrip(".")))
    return f"{field}: {text}"


def _truncate(text: str) -> str:
    return text if len(text) <= _MAX_TEXT_LENGTH else f"{text[:_MAX_TEXT_LENGTH]}…"
