"""
Finds why a connection fails.

gRPC says little about a failed handshake. So the same endpoint is asked over plain HTTP with Python's own TLS, which
knows the other side's alert and certificate.
"""

from __future__ import annotations

import ssl
import time
from contextlib import suppress
from http.client import HTTPException
from typing import TypeGuard
from urllib.parse import urlsplit

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from memberflow.etcd.certificates import describe, inspect_files, names_of
from memberflow.etcd.connection import Connection, certificate, get, reason_of, tls_context
from memberflow.membership.errors import InvalidConfiguration
from memberflow.membership.etcd import Access
from memberflow.membership.etcd_errors import EtcdError, Kind, has_kind

# OpenSSL's numbers for a certificate that fails verification (X509_V_ERR_...).
_EXPIRED = 10
_UNKNOWN_ISSUER = (18, 19, 20, 21)
_OTHER_NAME = (62, 64)

# P-256, P-384 and RSA, as `cryptography` calls them. gRPC's BoringSSL offers no other kind to a server.
_GOOD_KEYS = ("secp256r1", "secp384r1", "RSA")

# Seconds that the search for a cause may take.
DIAGNOSIS_DEADLINE = 1.0

# Texts of gRPC that state the cause.
_CLEAR = ("Connection refused", "timed out", "nreachable", "No route", "resolv", "larger than max", "etcdserver: ")

_TLS = "it speaks TLS: write https:// for it"


def check_certificate(connection: Connection, access: Access, within: float) -> EtcdError | None:
    """
    Why the certificate of an endpoint is not good, None where it is good, or none is needed.

    gRPC accepts a host name in the CN, and no other client does. So an endpoint is called only when Python's TLS has
    accepted its certificate.
    """
    if connection.context is None:
        return None
    try:
        certificate(connection.url, connection.context, within)
    except TimeoutError:
        return EtcdError(Kind.Unreachable, "no answer in time", endpoint=connection.url)
    except OSError as error:
        told = _tls_cause(connection.url, access, error, within) or reason_of(error)
        return EtcdError(Kind.Unreachable, told, endpoint=connection.url)
    return None


def diagnose(error: EtcdError, access: Access, within: float) -> EtcdError:
    """The same error, with its cause where that was found in time."""
    url = error.endpoint
    try:
        context = tls_context(access) if url.startswith("https://") else None
        cause = _endpoint_cause(url, context, access, within)
    except InvalidConfiguration as wrong:
        cause = str(wrong)
    return EtcdError(error.kind, cause, error.code, url) if cause else error


def needs_diagnosis(answer: object) -> TypeGuard[EtcdError]:
    """Whether a connection failed for a reason that gRPC does not state."""
    if not has_kind(answer, Kind.Unreachable, Kind.ConnectionLost, Kind.Unrecognized):
        return False
    return bool(answer.code) and not any(words in answer.message for words in _CLEAR)


def _endpoint_cause(url: str, context: ssl.SSLContext | None, access: Access, within: float) -> str:
    until = time.monotonic() + within
    try:
        if b"HTTPS server" in get(url, "/version", context, within)[1]:
            return _TLS
        headers, _ = get(url, "/members", context, until - time.monotonic())
    except (OSError, HTTPException) as error:
        return _tls_cause(url, access, error, until - time.monotonic())
    if "X-Etcd-Cluster-ID" in headers:
        return "it is a peer URL: name the client URL of the member, by default at port 2379"
    return _key_cause(url, until - time.monotonic()) if context else ""


def _tls_cause(url: str, access: Access, error: Exception, within: float) -> str:
    """Why Python's TLS or plain HTTP failed there. Empty: the error has no better words."""
    if url.startswith("http://"):
        return _TLS if not isinstance(error, TimeoutError) and peek_certificate(url, within) else ""
    if isinstance(error, ssl.SSLCertVerificationError):
        return _certificate_cause(url, access, error, within)
    if isinstance(error, ssl.SSLError) and not (error.reason and "ALERT" in error.reason):
        with suppress(OSError, HTTPException):
            get(url, "/version", None, within)
            return "it speaks no TLS: write http:// for it"
        return f"the TLS handshake failed: {reason_of(error)}"
    if isinstance(error, (ssl.SSLError, ConnectionError)) and not isinstance(error, ConnectionRefusedError):
        # A member that wants a client certificate may close the connection before its alert is read.
        return _client_cause(access, error)
    return ""


def _certificate_cause(url: str, access: Access, error: ssl.SSLCertVerificationError, within: float) -> str:
    shown = peek_certificate(url, within)
    if shown is None:
        return f"its certificate is refused: {reason_of(error)}"
    if error.verify_code in _OTHER_NAME:
        host, names = urlsplit(url).hostname, names_of(shown)
        if names:
            return f"its certificate is for {', '.join(names)}, and not for {host}"
        return f"its certificate {describe(shown.subject)} has no subject alternative name, and a CN is not accepted"
    if error.verify_code == _EXPIRED:
        return f"its certificate {describe(shown.subject)} expired on {shown.not_valid_after_utc:%Y-%m-%d}"
    if error.verify_code in _UNKNOWN_ISSUER:
        return f"its certificate was issued by {describe(shown.issuer)}, and not by the CA in {access.ca}"
    return f"its certificate is refused: {reason_of(error)}"


def _key_cause(url: str, within: float) -> str:
    """Why gRPC's TLS fails where Python's does not: gRPC refuses some kinds of keys. Empty: this kind is good."""
    shown = peek_certificate(url, within)
    key = shown.public_key() if shown else None
    kind = type(key).__name__.removesuffix("PublicKey")
    if isinstance(key, ec.EllipticCurvePublicKey):
        kind = key.curve.name
    if not key or kind in _GOOD_KEYS:
        return ""
    return f"its certificate has a key of the kind {kind}, which gRPC does not take: use RSA, P-256 or P-384"


def _client_cause(access: Access, error: Exception) -> str:
    """The cause where the other side refused the handshake: nearly always, it is the client certificate."""
    if access.cert is None:
        return "it wants a client certificate: set cert and key of this cluster in the clusters file"
    reports = [report for report in inspect_files(access) if report.key in ("cert", "key")]
    wrong = [f"{report.path}: {report.problem}" for report in reports if report.problem]
    wrong = wrong or [f"{report.path}: {text}" for report in reports for text in report.warnings if "issued by" in text]
    return f"it refuses the client certificate: {'; '.join(wrong) or reason_of(error)}"


def peek_certificate(url: str, within: float) -> x509.Certificate | None:
    """The certificate that an endpoint shows, whoever signed it. No data is sent, and no answer is believed."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    try:
        return x509.load_der_x509_certificate(certificate(url, context, within))
    except (OSError, ValueError):
        return None
