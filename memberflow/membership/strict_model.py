"""Requests and tables whose keys a person or a program writes."""

from __future__ import annotations

from typing import Any, ClassVar

from pydantic import BaseModel, ConfigDict, SerializerFunctionWrapHandler, model_serializer, model_validator


class StrictModel(BaseModel):
    """
    Refuses an unknown key: it may be misspelt, or come from a newer version that this one can't follow.

    A change may outlast a release, and a clusters file is seldom written anew. So a key that goes from
    a model goes into its `gone`, and stays there for ever.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    #: Keys of earlier releases. They are read, and mean nothing any more.
    gone: ClassVar[frozenset[str]] = frozenset()

    @model_validator(mode="before")
    @classmethod
    def _drop_gone(cls, given: Any) -> Any:
        return {key: value for key, value in given.items() if key not in cls.gone} if isinstance(given, dict) else given

    @model_serializer(mode="wrap")
    def _without_defaults(self, dump: SerializerFunctionWrapHandler) -> dict[str, Any]:
        """Leaves defaults out. A worker that does not know a newer key then refuses it only where it is used."""
        fields = type(self).model_fields
        sent = {name: field.is_required() or getattr(self, name) != field.default for name, field in fields.items()}
        return {name: value for name, value in dump(self).items() if sent[name]}
