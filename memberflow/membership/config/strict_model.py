"""The base model for user-written input: requests and configuration tables."""

from __future__ import annotations

from typing import Any, ClassVar

from pydantic import BaseModel, ConfigDict, SerializerFunctionWrapHandler, model_serializer, model_validator


class StrictModel(BaseModel):
    """
    An immutable model that rejects unknown keys, which may be typos or options that only a newer version supports.

    A running change can outlive a release, and clusters files are rarely rewritten. When you remove a field from a
    model, add its key to `retired_keys` and keep it there permanently.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    #: Keys from earlier releases that are accepted and ignored.
    retired_keys: ClassVar[frozenset[str]] = frozenset()

    @model_validator(mode="before")
    @classmethod
    def _drop_retired_keys(cls, data: Any) -> Any:
        if not isinstance(data, dict):
            return data
        return {key: value for key, value in data.items() if key not in cls.retired_keys}

    @model_serializer(mode="wrap")
    def _omit_defaults(self, serialize: SerializerFunctionWrapHandler) -> dict[str, Any]:
        """Omit default values, so that an older worker rejects a newer key only in requests that actually use it."""
        fields = type(self).model_fields
        keep = {name: field.is_required() or getattr(self, name) != field.default for name, field in fields.items()}
        return {name: value for name, value in serialize(self).items() if keep[name]}


def table_path(cluster: str, *subtables: str) -> str:
    """Return what goes between the brackets of a table's header in the clusters file, as in clusters.prod.policy."""
    return ".".join(("clusters", f'"{cluster}"' if "." in cluster else cluster, *subtables))
