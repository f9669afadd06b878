"""The Temporal data converter that all clients and workers use."""

from __future__ import annotations

from functools import cached_property
from typing import Any

from temporalio.api.common.v1 import Payload
from temporalio.api.failure.v1 import Failure
from temporalio.converter import (
    CompositePayloadConverter,
    DataConverter,
    DefaultFailureConverter,
    DefaultPayloadConverter,
    EncodingPayloadConverter,
    JSONPlainPayloadConverter,
    PayloadConverter,
)
from temporalio.exceptions import ApplicationError


class _LazyJsonConverter(EncodingPayloadConverter):
    """The SDK's Pydantic JSON converter, loaded on first use because it is slow to import."""

    @property
    def encoding(self) -> str:
        return "json/plain"

    def to_payload(self, value: Any) -> Payload | None:
        return self._delegate.to_payload(value)

    def from_payload(self, payload: Payload, type_hint: type | None = None) -> Any:
        return self._delegate.from_payload(payload, type_hint)

    @cached_property
    def _delegate(self) -> EncodingPayloadConverter:
        from temporalio.contrib.pydantic import PydanticJSONPlainPayloadConverter

        return PydanticJSONPlainPayloadConverter()


_SHARED_JSON_CONVERTER = _LazyJsonConverter()


class SharedCachePayloadConverter(CompositePayloadConverter):
    """
    The SDK's Pydantic converter, with one cache of type adapters shared by all workflows in the process.

    The SDK creates a converter per workflow. With separate caches, every change would rebuild every adapter, at 2 ms
    and 50 kB each.
    """

    def __init__(self) -> None:
        super().__init__(
            *(
                _substitute_json_converter(converter)
                for converter in DefaultPayloadConverter.default_encoding_payload_converters
            )
        )


def _substitute_json_converter(converter: EncodingPayloadConverter) -> EncodingPayloadConverter:
    return _SHARED_JSON_CONVERTER if isinstance(converter, JSONPlainPayloadConverter) else converter


class _FailureConverter(DefaultFailureConverter):
    """Omits the stack trace of an ApplicationError, whose message is explanation enough."""

    def to_failure(self, exception: BaseException, payload_converter: PayloadConverter, failure: Failure) -> None:
        if isinstance(exception, ApplicationError) and not exception.failure:
            exception.__traceback__ = None
        super().to_failure(exception, payload_converter, failure)


#: Plugins may add a payload codec to this converter.
DATA_CONVERTER = DataConverter(
    payload_converter_class=SharedCachePayloadConverter, failure_converter_class=_FailureConverter
)
