"""
Reading the payloads of a worker that may be newer than this process.

Only results are read this way. Requests and files are written by people, for whom an unknown key is usually a typo.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import fields, is_dataclass
from enum import Enum
from functools import cache
from types import NoneType, UnionType
from typing import Any, Literal, TypeVar, Union, get_args, get_origin, get_type_hints

from pydantic import BaseModel, TypeAdapter, ValidationError

from memberflow.membership.config.policy import Policy

T = TypeVar("T")

#: Stands for any value of a `Literal` or an enum that this version does not know. Each must include it, or allow None.
UNKNOWN = "unknown"

_adapter: Callable[[Any], TypeAdapter[Any]] = cache(TypeAdapter)


def read_payload(payload_type: type[T], data: object) -> T:
    """
    Parse decoded JSON as `payload_type`, ignoring unknown fields and reading unknown values as "unknown" or None.

    A policy value that this version rejects is read as the default. Raises ValidationError for any other invalid data.
    """
    adapter: TypeAdapter[T] = _adapter(payload_type)
    return adapter.validate_python(_without_unknowns(payload_type, data))


@cache
def field_types(model: type) -> dict[str, Any]:
    """Return the type of each field of a dataclass or a Pydantic model. Any other class has none."""
    if is_dataclass(model):
        hints = get_type_hints(model)
        return {field.name: hints[field.name] for field in fields(model)}
    if isinstance(model, type) and issubclass(model, BaseModel):
        return {name: field.annotation for name, field in model.model_fields.items()}
    return {}


def choices(annotation: Any) -> tuple[object, ...]:
    """Return the JSON values of a `Literal` or an enum. Any other type has none."""
    if isinstance(annotation, type) and issubclass(annotation, Enum):
        return tuple(member.value for member in annotation)
    return get_args(annotation) if get_origin(annotation) is Literal else ()


def alternatives(annotation: Any) -> tuple[Any, ...]:
    """Return the members of a union, or else the type itself."""
    return get_args(annotation) if get_origin(annotation) in (Union, UnionType) else (annotation,)


def _without_unknowns(annotation: Any, data: object) -> object:
    """Rewrite `data` so that it has only the fields and values that `annotation` knows."""
    options = [option for option in alternatives(annotation) if option is not NoneType]
    if isinstance(data, list):
        return _rewrite_array(options[0], data)
    if isinstance(data, dict):
        return _rewrite_object(options, data)
    if isinstance(data, str) and all(_lacks_choice(option, data) for option in options):
        if any(UNKNOWN in choices(option) for option in options):
            return UNKNOWN
        if NoneType in alternatives(annotation):
            return None
    return data


def _rewrite_array(annotation: Any, items: list[object]) -> list[object]:
    """Rewrite the items of a `list[T]` or a `tuple[T, ...]`. Any other array is left as it is."""
    if get_origin(annotation) not in (tuple, list):
        return items
    item_type, *other_types = get_args(annotation)
    if other_types not in ([], [...]):
        return items
    return [_without_unknowns(item_type, item) for item in items]


def _rewrite_object(options: list[Any], data: dict[str, object]) -> dict[str, object]:
    """Rewrite a mapping, a policy, or the fields of a model. `options` has several types only for a union of models."""
    annotation = options[0]
    if get_origin(annotation) is dict:
        _, value_type = get_args(annotation)
        return {key: _without_unknowns(value_type, value) for key, value in data.items()}
    if annotation is Policy:
        return {key: value for key, value in data.items() if _is_valid_policy({key: value})}
    if field_types(annotation):
        types = field_types(_choose_by_kind(options, data.get("kind")))
        return {key: _without_unknowns(types[key], value) for key, value in data.items() if key in types}
    return data


def _lacks_choice(annotation: Any, value: str) -> bool:
    """Return whether `annotation` is a `Literal` or an enum that does not have this value."""
    known = choices(annotation)
    return bool(known) and value not in known


def _is_valid_policy(data: object) -> bool:
    try:
        Policy.model_validate(data)
    except ValidationError:
        return False
    return True


def _choose_by_kind(models: list[type], kind: object) -> type:
    """Return the member of a union that has this `kind`, or else the one for unknown kinds, or else the first."""
    for wanted in (kind, UNKNOWN):
        for model in models:
            if wanted in choices(field_types(model).get("kind")):
                return model
    return models[0]
