"""Classifies gRPC status codes and messages as etcd errors."""

from __future__ import annotations

from typing import Any

import grpc

from memberflow.membership.reasons.errors import MemberflowError
from memberflow.membership.reasons.escaping import sanitize_prose
from memberflow.membership.reasons.etcd_errors import AUTH_ERRORS, EtcdError, Kind, has_kind

#: The response message or the error of each URL.
Responses = dict[str, Any | MemberflowError]

_KIND_BY_MESSAGE = {text: kind for kind in Kind for text in kind.value.texts}
_KIND_BY_CODE = {kind.value.code: kind for kind in Kind if kind.value.code}
# gRPC messages that mean that no connection was made, so the request was never sent.
_CONNECT_FAILURE_PREFIXES = (
    "failed to connect to all addresses",
    "connections to all backends failing",
    "DNS resolution failed",
    "errors resolving",
)
# etcd resets a stream with this code when its copy of the request's deadline passes. If that is just before the
# client's own timer fires, gRPC reports CANCELLED instead of DEADLINE_EXCEEDED (verified on 3.7 with grpcio 1.85).
_RESET_AT_DEADLINE = "Received RST_STREAM with error code 8"
# If a TCP connection attempt times out, gRPC reports this or "connect() timed out", depending on which of two
# timers fires first (verified with grpcio 1.85).
_CONNECT_DEADLINE = "tcp handshaker shutdown"


class ConnectTimeout(EtcdError):
    """An Unreachable error caused by a connection attempt that timed out."""

    def __init__(self, message: str, code: str = "", endpoint: str = "") -> None:
        super().__init__(Kind.Unreachable, message, code, endpoint)


class ConnectionRejected(EtcdError):
    """An error at an endpoint that responds, but whose protocol or certificates do not match the worker's settings."""


def is_rejection(result: object) -> bool:
    """Return whether `result` is a failure of TLS or of authentication, which waiting does not fix."""
    is_denied = has_kind(result, *AUTH_ERRORS, Kind.InvalidAuthToken, Kind.Untrusted)
    return is_denied or isinstance(result, ConnectionRejected)


def is_timeout(result: object) -> bool:
    """Return whether `result` is an error for a request or a connection attempt that timed out."""
    return isinstance(result, ConnectTimeout) or has_kind(result, Kind.DeadlineExceeded)


def classify_error(code: grpc.StatusCode, text: str, endpoint: str) -> EtcdError:
    """Return the EtcdError for a gRPC status code and message. Never raises."""
    text = sanitize_prose(text)
    if _RESET_AT_DEADLINE in text:
        return EtcdError(Kind.DeadlineExceeded, "Deadline Exceeded", grpc.StatusCode.DEADLINE_EXCEEDED.name, endpoint)
    kind = _kind_of(code, text)
    text = text.replace(_CONNECT_DEADLINE, "connect() timed out")
    if kind is Kind.Unreachable and "timed out" in text:  # gRPC has no status code for this
        return ConnectTimeout(text, code.name, endpoint)
    return EtcdError(kind, text, code.name, endpoint)


def _kind_of(code: grpc.StatusCode, text: str) -> Kind:
    """Return the kind of an error. The message takes precedence, because many etcd errors share a status code."""
    if text in _KIND_BY_MESSAGE:
        return _KIND_BY_MESSAGE[text]
    if code.name in _KIND_BY_CODE:
        return _KIND_BY_CODE[code.name]
    is_transport_failure = code is grpc.StatusCode.UNAVAILABLE and not text.startswith("etcdserver")
    if not is_transport_failure:
        return Kind.Unrecognized
    return Kind.Unreachable if text.startswith(_CONNECT_FAILURE_PREFIXES) else Kind.ConnectionLost


def from_rpc(error: grpc.RpcError, endpoint: str) -> EtcdError:
    """Return the EtcdError for a failed request, with the gRPC error as its cause."""
    etcd_error = classify_error(error.code(), error.details() or "", endpoint)
    etcd_error.__cause__ = error
    return etcd_error
