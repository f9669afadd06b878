"""
Diagnoses connection failures.

gRPC reveals little about a failed handshake. This module probes the same endpoint over HTTP with Python's `ssl`
module, which exposes the server's TLS alert and certificate.
"""

from __future__ import annotations

import ssl
import time
from contextlib import suppress
from datetime import UTC, datetime
from typing import TypeGuard
from urllib.parse import urlsplit

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.verification import VerificationError

from memberflow.etcd.transport.certificates import (
    format_name,
    get_extension,
    inspect_files,
    is_self_signed,
    is_signed_by,
    issuer_mismatch,
    read_authorities,
    subject_alt_names,
)
from memberflow.etcd.transport.connection import (
    Connection,
    describe_error,
    fetch_certificates,
    http_get,
    tls_context,
    verified_get,
)
from memberflow.etcd.transport.errors import ConnectionRejected, ConnectTimeout
from memberflow.etcd.transport.verification import matching_name, verify_server
from memberflow.membership.etcd import ConnectionConfig
from memberflow.membership.reasons.errors import InvalidConfiguration, MemberflowError
from memberflow.membership.reasons.escaping import sanitize_prose
from memberflow.membership.reasons.etcd_errors import EtcdError, Kind, has_kind

# P-256, P-384 and RSA, by their names in `cryptography`. gRPC's BoringSSL offers no other key type to a server.
_SUPPORTED_KEY_TYPES = ("secp256r1", "secp384r1", "RSA")

# The time limit for one diagnosis, in seconds.
DIAGNOSIS_TIMEOUT = 1.5

# Fragments of gRPC messages that already state the cause.
_SELF_EXPLANATORY = (
    "Connection refused",
    "timed out",
    "nreachable",
    "No route",
    "resolv",
    "larger than max",
    "etcdserver: ",
)

_EXPECTS_TLS = "the endpoint expects TLS; use https://"
_NO_CA = "the member uses TLS, but this cluster has http endpoints and no ca"
_USE_CLIENT_URL = "use the member's client URL (port 2379 by default)"
_PEER_PORT = 2380
_AUTO_TLS = (
    "the member runs with --auto-tls, which is not supported because no CA can verify its certificate; "
    "give the members certificates from a CA"
)


def check_certificate(connection: Connection, config: ConnectionConfig, timeout: float) -> MemberflowError | None:
    """
    Verify an endpoint's certificate. Return the error, or None if it is valid or the endpoint does not use TLS.

    Unlike other clients, gRPC accepts a host name in the CN. Requests are therefore sent only to endpoints whose
    certificate `Connection.verify` has accepted.
    """
    try:
        connection.verify(timeout)
    except InvalidConfiguration as error:
        return error
    except TimeoutError:
        return ConnectTimeout("connection timed out", endpoint=connection.url)
    except OSError as error:
        if cause := _tls_cause(connection.url, config, error, timeout):
            return ConnectionRejected(Kind.Unreachable, cause, endpoint=connection.url)
        return EtcdError(Kind.Unreachable, describe_error(error), endpoint=connection.url)
    return None


def diagnose(error: EtcdError, config: ConnectionConfig, timeout: float) -> EtcdError:
    """Return `error` with its root cause as the message, or unchanged if none is found within `timeout` seconds."""
    url = error.endpoint
    try:
        cause = _endpoint_cause(url, config, timeout)
    except InvalidConfiguration as config_error:
        cause = str(config_error)
    return ConnectionRejected(error.kind, cause, error.code, url) if cause else error


def needs_diagnosis(result: object) -> TypeGuard[EtcdError]:
    """Return whether `result` is a connection failure that gRPC's message does not explain."""
    if not has_kind(result, Kind.Unreachable, Kind.ConnectionLost, Kind.Unrecognized):
        return False
    return bool(result.code) and not any(fragment in result.message for fragment in _SELF_EXPLANATORY)


def _endpoint_cause(url: str, config: ConnectionConfig, timeout: float) -> str | None:
    deadline = time.monotonic() + timeout
    try:
        if b"HTTPS server" in verified_get(url, "/version", config, timeout).body:
            return _plaintext_cause(url, deadline - time.monotonic()) or _EXPECTS_TLS
        headers = verified_get(url, "/members", config, deadline - time.monotonic()).headers
    except OSError as error:
        return _tls_cause(url, config, error, deadline - time.monotonic())
    if "X-Etcd-Cluster-ID" in headers:
        return f"this is a peer URL; {_USE_CLIENT_URL}"
    if url.startswith("http://"):
        return None
    return _key_cause(url, deadline - time.monotonic()) if config.ca else _NO_CA


def _tls_cause(url: str, config: ConnectionConfig, error: Exception, timeout: float) -> str | None:
    """Explain why a TLS or HTTP probe failed. Return None if there is nothing to add to `error`."""
    if url.startswith("http://"):
        return None if isinstance(error, TimeoutError) else _plaintext_cause(url, timeout)
    if isinstance(error, ssl.SSLCertVerificationError):
        cause = _certificate_cause(url, config, error, timeout)
        peer_port_cause = _peer_port_cause(url)
        return f"{peer_port_cause}. Otherwise, {cause}" if peer_port_cause else cause
    is_alert_from_server = isinstance(error, ssl.SSLError) and "ALERT" in (error.reason or "")
    if isinstance(error, ssl.SSLError) and not is_alert_from_server:
        with suppress(OSError):
            http_get(url, "/version", None, timeout)
            return "the endpoint does not use TLS; use http://"
        return f"the TLS handshake failed ({describe_error(error)})"
    if isinstance(error, (ssl.SSLError, ConnectionError)) and not isinstance(error, ConnectionRefusedError):
        # A member that requires a client certificate may close the connection before its alert is read.
        return _peer_port_cause(url) or _client_cause(config, error)
    return None


def _peer_port_cause(url: str) -> str | None:
    """Blame the port if it is the default for peers. With TLS, a peer port does not reveal itself to a client."""
    is_peer_port = urlsplit(url).port == _PEER_PORT
    return f"port {_PEER_PORT} is normally the peer port; {_USE_CLIENT_URL}" if is_peer_port else None


def _plaintext_cause(url: str, timeout: float) -> str | None:
    """Explain an http URL whose endpoint uses TLS. Return None if it does not."""
    presented = peek_certificate(url, timeout)
    if presented is None:
        return None
    if cause := _peer_port_cause(url):
        return cause
    return _AUTO_TLS if _is_auto_tls(presented) else _EXPECTS_TLS


def _is_auto_tls(certificate: x509.Certificate) -> bool:
    """Recognize the certificate that etcd generates for itself (`SelfCert` in client/pkg/transport/listener.go)."""
    return certificate.subject.rfc4514_string() == "O=etcd" and is_self_signed(certificate)


def _certificate_cause(url: str, config: ConnectionConfig, error: ssl.SSLCertVerificationError, timeout: float) -> str:
    """Explain a failed verification from the certificate itself, because OpenSSL's reason may be one of its limits."""
    chain = _peek_chain(url, timeout, config)
    if not chain:
        return f"the server certificate failed verification ({describe_error(error)})"
    presented = chain[0]
    if _is_auto_tls(presented):
        return _AUTO_TLS
    if config.ca is None:
        return _NO_CA
    authorities = read_authorities(config.ca)
    issuers = [authority for authority in authorities if is_signed_by(chain, authority)]
    if not issuers:
        return f"the server certificate was issued by {format_name(presented.issuer)}, not by the CA in {config.ca}"
    host = urlsplit(url).hostname or ""
    subject = format_name(presented.subject)
    if matching_name(presented, host) is None:
        if names := subject_alt_names(presented):
            return f"the server certificate is valid for {', '.join(names)}, not for {host}"
        return f"the server certificate {subject} has no subject alternative name, and the CN is not accepted instead"
    if presented.not_valid_after_utc <= datetime.now(UTC):
        return f"the server certificate {subject} expired on {presented.not_valid_after_utc:%Y-%m-%d}"
    issuer = max(issuers, key=lambda authority: authority.not_valid_after_utc)
    if issuer.not_valid_after_utc <= datetime.now(UTC):
        return f"the CA {format_name(issuer.subject)} in {config.ca} expired on {issuer.not_valid_after_utc:%Y-%m-%d}"
    if cause := _key_usage_cause(presented):
        return cause
    cause = describe_error(error)
    try:
        verify_server(chain, host, authorities)
    except VerificationError as fallback_error:
        cause = sanitize_prose(str(fallback_error))
    return f"the server certificate failed verification ({cause})"


def _key_cause(url: str, timeout: float) -> str | None:
    """Explain a handshake that fails only with gRPC, which rejects some keys. Return None for other keys."""
    presented = peek_certificate(url, timeout)
    if presented is None:
        return None
    key = presented.public_key()
    key_type = type(key).__name__.removesuffix("PublicKey")
    if isinstance(key, ec.EllipticCurvePublicKey):
        key_type = key.curve.name
    if key_type not in _SUPPORTED_KEY_TYPES:
        return f"gRPC does not support the server certificate's key type {key_type}; use RSA, P-256 or P-384"
    return _key_usage_cause(presented)


def _key_usage_cause(certificate: x509.Certificate) -> str | None:
    usage = get_extension(certificate, x509.KeyUsage)
    if usage is None or usage.digital_signature:
        return None
    return (
        "the key usage of the server certificate lacks digitalSignature, which gRPC requires; "
        "issue it again with digitalSignature in its keyUsage"
    )


def _client_cause(config: ConnectionConfig, error: Exception) -> str:
    """Explain a handshake that the server rejected. The cause is nearly always the client certificate."""
    if config.cert is None:
        return "the server requires a client certificate, but no cert and key are configured for this cluster"
    reports = [report for report in inspect_files(config) if report.key in ("cert", "key")]
    problems = [f"{report.path}: {report.problem}" for report in reports if report.problem]
    if not problems:
        mismatch = issuer_mismatch(config.cert, config.ca)
        problems = [f"{config.cert}: {mismatch}"] if mismatch else []
    if not problems and not isinstance(error, ssl.SSLError):
        # A peer port drops a client whose certificate does not name its address (`checkCertSAN` in listener_tls.go).
        return (
            f"the server closed the connection, as a peer port does; {_USE_CLIENT_URL}. "
            "Otherwise, the member's log shows why"
        )
    return f"the server rejected the client certificate ({'; '.join(problems) or describe_error(error)})"


def peek_certificate(url: str, timeout: float, config: ConnectionConfig | None = None) -> x509.Certificate | None:
    """
    Return the certificate that an endpoint presents, without verifying it, or None if it presents none.

    No application data is sent, and the result must not be trusted. A port that requires a client certificate logs a
    "rejected connection" warning, unless `config` has one.
    """
    return next(iter(_peek_chain(url, timeout, config)), None)


class _PeekingSocket(ssl.SSLSocket):
    """
    A socket that stays open after a failed handshake, so that the server's certificate can still be read.

    With TLS 1.2, a port that requires a client certificate aborts the handshake, but only after it has sent its own.
    """

    def do_handshake(self, block: bool = False) -> None:  # noqa: FBT001, FBT002  (the signature is inherited)
        with suppress(OSError):
            super().do_handshake(block)


def _peek_chain(url: str, timeout: float, config: ConnectionConfig | None) -> list[x509.Certificate]:
    try:
        context = tls_context(config) if config else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        context.sslsocket_class = _PeekingSocket
        return fetch_certificates(url, context, timeout)
    except (OSError, ValueError, InvalidConfiguration):
        return []
