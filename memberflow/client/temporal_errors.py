"""
The diagnosis of a failed connection or request to Temporal: one table, from the SDK's error to a message and a hint.

The SDK's errors have no types to tell them apart. `Client.connect` raises RuntimeError with a debug dump of Rust types,
and a later request raises RPCError. The patterns are those of SDK 1.35, and `tests/cli/test_connection_errors.py`
checks them with real connections.
"""

from __future__ import annotations

import re
import shlex
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path

from temporalio.api.errordetails.v1 import NamespaceNotFoundFailure
from temporalio.service import RPCError

from memberflow.client.errors import FAILED, UNAVAILABLE, USAGE, CommandError
from memberflow.settings import Settings


class Kind(Enum):
    """The class of a failure, which determines the exit code and whether a restart can help."""

    #: Temporal is down, or its certificate has expired. The caller cannot fix that.
    OUTAGE = auto()
    #: Temporal or a proxy rejects the token or the client certificate, or they lack a permission.
    ACCESS_DENIED = auto()
    #: A proxy responds in a way that may mean rejected credentials, but also a wrong address or a maintenance page.
    PROXY_REJECTED = auto()
    #: The client rejects Temporal's certificate, for a reason other than its validity period.
    UNTRUSTED_SERVER = auto()
    #: The client's TLS files are unusable, or its settings do not suit the server.
    MISCONFIGURED = auto()
    #: The settings are incomplete, or name a namespace that does not exist.
    INVALID_SETTINGS = auto()
    #: The connection has failed for another reason, which may lie on either side.
    OTHER = auto()
    #: The connection works, but Temporal has rejected this request.
    REQUEST_REJECTED = auto()


# A TLS mistake is UNAVAILABLE, because it may be half of a renewal, and no supervisor restarts a worker after USAGE.
_EXIT_CODES = {
    Kind.OUTAGE: UNAVAILABLE,
    Kind.ACCESS_DENIED: USAGE,
    Kind.PROXY_REJECTED: UNAVAILABLE,
    Kind.UNTRUSTED_SERVER: UNAVAILABLE,
    Kind.MISCONFIGURED: UNAVAILABLE,
    Kind.INVALID_SETTINGS: USAGE,
    Kind.OTHER: UNAVAILABLE,
    Kind.REQUEST_REJECTED: FAILED,
}


class TemporalFailure(CommandError):
    """A diagnosed failure of a connection or request to Temporal."""

    def __init__(self, kind: Kind, message: str, hint: str) -> None:
        super().__init__(_EXIT_CODES[kind], message, hint)
        self.kind = kind


class TlsRequired(Exception):
    """The client has no TLS, but the server responds to a TLS handshake. The SDK's own error does not reveal that."""


@dataclass(frozen=True)
class _Row:
    #: A regular expression for the start of the text that `_normalize` returns.
    pattern: str
    kind: Kind
    #: A phrase that follows the word "Temporal". Its fields are `cause`, `namespace` and the pattern's groups.
    message: str
    #: Its fields are those that `diagnose` provides.
    hint: str


def _transport(pattern: str) -> str:
    """Match an error below gRPC. A response never matches, even if its message quotes such an error."""
    return rf"Transport: .*?(?:{pattern})"


def _server_certificate(pattern: str) -> str:
    """Match the client's rejection of the server's certificate, at the first connection or at a later request."""
    return rf"(?:Transport: ConnectError.*?InvalidCertificate\(|Unavailable: invalid peer certificate: )(?:{pattern})"


def _alert(name: str) -> str:
    """Match a TLS alert from the server. With TLS 1.2, it arrives during the handshake, and is worded differently."""
    return _transport(rf"(?:received fatal alert: |AlertReceived\()(?P<alert>{name})")


# An HTTP response that is not gRPC. The SDK's wording depends on whether it has a body.
_PROXY_PAGE = re.compile(
    r"(?:protocol error: .* while receiving response with status:"
    r"|grpc-status header missing, mapped from HTTP status code) (\d+)"
)
# The SDK reports Cancelled when its own deadline expires.
_OUTAGE_STATUS = "(?:Unavailable|DeadlineExceeded|Cancelled|ResourceExhausted): "

_CHECK_ADDRESS = "check TEMPORAL_ADDRESS or your Temporal profile"
_CONTACT_ADMINISTRATOR = "contact your Temporal administrator"
_CA = "`server_ca_cert_path` in your Temporal profile (or TEMPORAL_TLS_SERVER_CA_CERT_PATH)"
_SERVER_NAME = "`server_name` in your Temporal profile (or TEMPORAL_TLS_SERVER_NAME)"
_CERTIFICATE = "`client_cert_path` in your Temporal profile (or TEMPORAL_TLS_CLIENT_CERT_PATH)"
_KEY = "`client_key_path` in your Temporal profile (or TEMPORAL_TLS_CLIENT_KEY_PATH)"

# A connection that was established, and then closed without a reason.
_CLOSED = _Row(
    r"Transport: hyper::Error",
    Kind.OUTAGE,
    "is unreachable: the connection was closed without a response",
    _CHECK_ADDRESS + "{and_certificate}",
)
_CLOSED_IN_HANDSHAKE = _Row(
    _transport("tls handshake eof|ConnectionReset|BrokenPipe"),
    Kind.OUTAGE,
    "is unreachable: the connection was closed during the TLS handshake",
    _CHECK_ADDRESS + "{and_certificate}",
)
_NOT_GRPC = _Row(
    _transport("FRAME_SIZE_ERROR|H2NotNegotiated"),
    Kind.MISCONFIGURED,
    "does not respond with gRPC",
    f"{_CHECK_ADDRESS}: it must name Temporal's gRPC port (7233 by default), not the UI's port",
)

# The first row that matches applies.
_TABLE = (
    # ---- The client's own settings and files ----
    _Row(
        "ValueError: ",
        Kind.INVALID_SETTINGS,
        "was not contacted, because of an invalid Temporal configuration: {cause}",
        "fix the TEMPORAL_* variables or the profile in TEMPORAL_CONFIG_FILE",
    ),
    _Row(
        _transport("InvalidDnsNameError"),
        Kind.MISCONFIGURED,
        "was not contacted, because its TLS server name is invalid",
        f"set {_SERVER_NAME} to a host name, without a scheme or a port",
    ),
    _Row(
        _transport("CertificateParseError"),
        Kind.MISCONFIGURED,
        "was not contacted, because the CA file or the client certificate is damaged",
        f"check that {_CA} and, if it is set, {_CERTIFICATE} name complete PEM files",
    ),
    _Row(
        _transport("NoCertificatesPresented"),
        Kind.MISCONFIGURED,
        "was not contacted, because the client certificate is empty or not in PEM format",
        f"check {_CERTIFICATE}",
    ),
    _Row(
        r"Transport: InvalidCertificate",  # outside a ConnectError, this is not the server's
        Kind.MISCONFIGURED,
        "was not contacted, because the client certificate is damaged or unsupported ({cause})",
        f"check that {_CERTIFICATE} names a complete X.509 v3 certificate",
    ),
    _Row(
        _transport("PrivateKeyParseError|failed to parse private key"),
        Kind.MISCONFIGURED,
        "was not contacted, because the client key is empty, damaged or not in PEM format",
        f"check that {_KEY} names an unencrypted private key, and is not swapped with `client_cert_path`",
    ),
    _Row(
        _transport("KeyMismatch"),
        Kind.MISCONFIGURED,
        "was not contacted, because the client key does not match the client certificate",
        f"check that {_KEY} and `client_cert_path` belong together. A renewal must replace both files",
    ),
    # ---- The server's certificate ----
    _Row(
        _server_certificate("Expired|certificate expired"),
        Kind.OUTAGE,
        "has a server certificate that has expired",
        "ask your Temporal administrator to renew it",
    ),
    _Row(
        _server_certificate("NotValidYet|certificate not valid yet"),
        Kind.OTHER,
        "has a server certificate that is not valid yet",
        f"check this machine's clock. If it is correct, {_CONTACT_ADMINISTRATOR}",
    ),
    _Row(
        _server_certificate("(?P<reason>UnknownIssuer|BadSignature)"),
        Kind.UNTRUSTED_SERVER,
        "has a server certificate from an unknown CA ({reason})",
        f"set {_CA} to a PEM file with the CA that issued it. If it is set, that file is empty, damaged or outdated",
    ),
    _Row(
        _server_certificate("NotValidForName|certificate not valid for name"),
        Kind.UNTRUSTED_SERVER,
        "has a server certificate for another name",
        f"check the address, or set {_SERVER_NAME} to a name in that certificate",
    ),
    _Row(
        _server_certificate(r"(?:Other\(OtherError\()?(?P<reason>\w[\w ]*\w)"),
        Kind.UNTRUSTED_SERVER,
        "has an invalid server certificate ({reason})",
        "ask your Temporal administrator for a server certificate that allows server authentication, and is not a CA's",
    ),
    # ---- Denied access ----
    _Row(
        # Only a new connection shows the alert. A client that has connected before reports "transport error".
        _alert(r"\w*Certificate\w*|UnknownCA|DecryptError"),
        Kind.ACCESS_DENIED,
        "denied access: it requires a valid client certificate ({alert})",
        f"check {_CERTIFICATE}: the client certificate must not have expired, and must come from a CA that Temporal "
        "trusts",
    ),
    _Row(
        "PermissionDenied: |Unauthenticated: |ProxyPage: 401|ProxyPage: 403",
        Kind.ACCESS_DENIED,
        "denied access: {cause}",
        "check TEMPORAL_API_KEY or your Temporal profile: the credentials must not have expired, and need the `write` "
        "role in namespace {namespace!r}",
    ),
    _Row(
        # nginx rejects a client certificate with 400, 495 or 496, and a login proxy redirects an expired token.
        r"ProxyPage: (?:3\d\d|400|407|495|496)",
        Kind.PROXY_REJECTED,
        "was not reached: {cause}",
        f"check the client certificate, the token and the address: {_CERTIFICATE}, `api_key` (or TEMPORAL_API_KEY) and "
        "`address` (or TEMPORAL_ADDRESS). The credentials must not have expired",
    ),
    # ---- The wrong protocol ----
    _Row(
        "TlsRequired: ",
        Kind.MISCONFIGURED,
        "requires TLS, but this client does not use it",
        f"enable TLS with TEMPORAL_TLS=true. For a private CA, set {_CA}",
    ),
    _Row(
        _transport("InvalidContentType"),
        Kind.MISCONFIGURED,
        "does not use TLS, but TEMPORAL_TLS, an API key or a configured certificate requires it",
        f"{_CHECK_ADDRESS}. If the server is meant to run without TLS, set TEMPORAL_TLS=false",
    ),
    _NOT_GRPC,
    _Row(_alert(r"\w+"), Kind.OTHER, "has refused the TLS handshake ({alert})", _CHECK_ADDRESS + "{and_certificate}"),
    # ---- Outages ----
    _Row("ProxyPage: (?:5|429)", Kind.OUTAGE, "is unavailable: {cause}", _CONTACT_ADMINISTRATOR),
    _Row(
        # A proxy may drop its route while Temporal restarts. Caddy then responds with an empty 200.
        "ProxyPage: (?:404|408|no gRPC status)",
        Kind.OUTAGE,
        "is unavailable: {cause}",
        f"{_CHECK_ADDRESS}. If the address is correct, {_CONTACT_ADMINISTRATOR}",
    ),
    _CLOSED,
    _Row(_transport("tcp connect error|dns error"), Kind.OUTAGE, "is unreachable: {cause}", _CHECK_ADDRESS),
    _CLOSED_IN_HANDSHAKE,
    _Row("TimeoutError: ", Kind.OUTAGE, "is unreachable: {cause}", _CHECK_ADDRESS),
    # Temporal's frontend responds, but a component behind it is down (server 1.32).
    _Row(
        f"{_OUTAGE_STATUS}.*(?:operation failed|shard status unknown|no usable database connection|driver: bad conn)",
        Kind.OUTAGE,
        "is reachable, but its database is unavailable: {cause}",
        _CONTACT_ADMINISTRATOR,
    ),
    _Row(
        f"{_OUTAGE_STATUS}.*(?:Error while dialing|Not enough hosts)",
        Kind.OUTAGE,
        "is reachable, but one of its services is unavailable: {cause}",
        _CONTACT_ADMINISTRATOR,
    ),
    _Row(_OUTAGE_STATUS, Kind.OUTAGE, "is unreachable: {cause}", _CONTACT_ADMINISTRATOR),
    # A connection is dropped, as by a proxy whose backend is down, or a response is cut short.
    _Row(
        r"\w+: (?:transport error|h2 protocol error|Unexpected EOF decoding stream)",
        Kind.OUTAGE,
        "is unreachable: {cause}",
        _CONTACT_ADMINISTRATOR,
    ),
    # ---- Other responses from Temporal ----
    _Row(
        "NamespaceNotFound: ",
        Kind.INVALID_SETTINGS,
        "has no namespace {namespace!r}",
        "set TEMPORAL_NAMESPACE to one of the namespaces listed in the Temporal UI, or create this one: `{create}`",
    ),
)
_UNKNOWN_CONNECTION_ERROR = _Row(
    "", Kind.OTHER, "is unreachable: {cause}", _CHECK_ADDRESS + "{and_certificate}, or " + _CONTACT_ADMINISTRATOR
)
_UNKNOWN_REQUEST_ERROR = _Row("", Kind.REQUEST_REJECTED, "rejected the request: {cause}", "")


def diagnose(error: BaseException, settings: Settings) -> TemporalFailure:
    """Return the diagnosis of an error from `Client.connect`, from a request, or from a worker's poll."""
    row, message = _look_up(error, settings.namespace)
    create = f"temporal operator namespace create --address {settings.address} --retention 30d --namespace"
    hint = row.hint.format(
        namespace=settings.namespace,
        create=f"{create} {shlex.quote(settings.namespace)}",
        and_certificate=", and the client certificate if Temporal requires one" if settings.uses_tls else "",
    )
    if settings.is_local_temporal and _EXIT_CODES[row.kind] == UNAVAILABLE:
        hint = local_temporal_hint(settings)
    failure = TemporalFailure(row.kind, f"Temporal at {settings.address} {message}", hint)
    if row.kind is Kind.PROXY_REJECTED and isinstance(error, RPCError):
        failure.exit_code = FAILED  # as for any other request that is rejected on a working connection
    return failure


def describe_outage(error: RPCError) -> str:
    """Describe a failed request in a phrase that follows the word "Temporal", such as "is unreachable: ..."."""
    _, message = _look_up(error)
    return message


def describe_cause(error: BaseException) -> str:
    """Return the message of any error from the SDK, or the readable part of it if it is a dump."""
    _, cause = _normalize(error)
    return cause


def summarize_rpc_error(error: RPCError) -> str:
    """Return Temporal's message and the gRPC status, or why Temporal has sent none, for an error that is not fatal."""
    text, cause = _normalize(error)
    if re.match(_server_certificate(""), text):
        return f"it {describe_outage(error)}"
    return cause if text.startswith("ProxyPage: ") else f"{cause} ({error.status.name})"


def is_access_denied(error: BaseException) -> bool:
    """Return whether Temporal or a proxy rejected the client as unauthenticated or unauthorized."""
    row, _ = _look_up(error)
    return row.kind is Kind.ACCESS_DENIED


def is_closed_connection(error: BaseException) -> bool:
    """Return whether a new connection was established, and then closed without a reason, even during the handshake."""
    row, _ = _look_up(error)
    return row in (_CLOSED, _CLOSED_IN_HANDSHAKE)


def may_require_tls(error: BaseException) -> bool:
    """Return whether a TLS server causes this error in a client without TLS, by closing or by sending an alert."""
    row, _ = _look_up(error)
    return row in (_CLOSED, _NOT_GRPC)


def is_namespace_not_found(error: RPCError) -> bool:
    """Return whether the namespace does not exist. NOT_FOUND alone can also refer to a workflow or a task queue."""
    details = error.grpc_status.details if error.status.name == "NOT_FOUND" else ()
    return any(detail.Is(NamespaceNotFoundFailure.DESCRIPTOR) for detail in details)


def local_temporal_hint(settings: Settings) -> str:
    """Return the hint to show when the local Temporal dev server or its worker does not respond."""
    log = Path(settings.address.removeprefix("unix:")).with_name("up.log")
    if log.exists():
        return f"check the log in {log}"
    return "run `unset TEMPORAL_ADDRESS`, because the local Temporal dev server has stopped"


def _look_up(error: BaseException, namespace: str = "") -> tuple[_Row, str]:
    """Return the error's row, and that row's message with its fields filled in."""
    text, cause = _normalize(error)
    for row in _TABLE:
        if match := re.match(row.pattern, text, re.DOTALL):
            return row, row.message.format(cause=cause, namespace=namespace, **match.groupdict())
    row = _UNKNOWN_CONNECTION_ERROR
    if isinstance(error, RPCError):
        row = _UNKNOWN_REQUEST_ERROR
        cause = summarize_rpc_error(error)
    return row, row.message.format(cause=cause)


def _normalize(error: BaseException) -> tuple[str, str]:
    """
    Return the text that the table matches, and the cause to show, which is never a dump.

    The text is "Transport: DUMP" for an error below gRPC, "STATUS: MESSAGE" for a response, whether to a request or
    within a dump, "ProxyPage: HTTP_STATUS" for one that is not gRPC, and "TYPE: MESSAGE" for any other exception.
    """
    if isinstance(error, RPCError):
        if is_namespace_not_found(error):
            return "NamespaceNotFound: ", error.message
        status = error.status.name.title().replace("_", "")  # as a dump spells it
        return _normalize_response(status, error.message)
    if not isinstance(error, RuntimeError):
        return f"{type(error).__name__}: {error}", str(error)
    dump = str(error).partition("Stack backtrace:")[0]
    if transport := re.search(r"tonic::transport::Error\(Transport, (.*)", dump, re.DOTALL):
        return f"Transport: {transport[1]}", _innermost_cause(transport[1])
    if response := re.search(r'Status \{ code: (\w+)(?:, message: "((?:[^"\\]|\\.)*)")?', dump):
        return _normalize_response(response[1], response[2] or response[1])
    is_plain_text = not re.search(r"\w\(|\{|::", dump)
    return f"RuntimeError: {dump}", dump.strip() if is_plain_text else _innermost_cause(dump)


def _normalize_response(status: str, message: str) -> tuple[str, str]:
    if page := _PROXY_PAGE.match(message):
        return f"ProxyPage: {page[1]}", f"a proxy responded with HTTP status {page[1]}"
    if message.startswith("protocol error: missing grpc-status trailer"):
        return "ProxyPage: no gRPC status", "a proxy responded without a gRPC status"
    return f"{status}: {message}", message


def _innermost_cause(dump: str) -> str:
    """Return the last cause in a dump, or else its last string, or else its last type name."""
    for pattern in (r"Caused by:\s+(.+)", r'"([^"]+)"', r"[A-Z]\w+"):
        if causes := re.findall(pattern, dump):
            return str(causes[-1])
    return "unknown error"
