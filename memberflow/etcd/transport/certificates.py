"""
Inspects a cluster's certificate, key and password files.

The reports give each certificate's subject and expiry, and the reasons why a member would reject it. This module only
reads files, and no report contains any part of a key or a password.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TypeVar

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID

from memberflow.membership.config.credentials import (
    EXPIRY_WARNING_DAYS,
    Credentials,
    FileReport,
    check_file_permissions,
)
from memberflow.membership.etcd import ConnectionConfig
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.escaping import sanitize_prose
from memberflow.membership.reasons.reason import Reason

E = TypeVar("E", bound=x509.ExtensionType)

ENCRYPTED_KEY = "is encrypted, and the worker cannot prompt for a passphrase; use an unencrypted key"


class _UnusableFile(Exception):
    """The file cannot be used, for the reason in the message."""


def inspect_credentials(config: ConnectionConfig) -> Credentials:
    """Return a report on each of a cluster's files, and the risks in its configuration. Never raises."""
    return Credentials(inspect_files(config), connection_warnings(config))


def read_certificate(der: bytes) -> x509.Certificate | None:
    """Parse a certificate that a member has presented. Return None if any part that memberflow reads is malformed."""
    try:
        certificate = x509.load_der_x509_certificate(der)
        # These parts are parsed only on access.
        _ = certificate.subject, certificate.issuer, certificate.not_valid_after_utc, certificate.extensions
        certificate.public_key()
    except Exception:  # noqa: BLE001  (the library raises half a dozen unrelated types)
        return None
    return certificate


def describe_expiry(certificate: x509.Certificate) -> str | None:
    """Return "expired on DATE" or "expires on DATE", or None if the certificate is not about to expire."""
    days = _days_left(certificate, datetime.now(UTC))
    if days > EXPIRY_WARNING_DAYS:
        return None
    return f"{'expired' if days <= 0 else 'expires'} on {certificate.not_valid_after_utc:%Y-%m-%d}"


def is_rejected_as_expired(certificate: x509.Certificate) -> bool:
    """Return whether peers reject this certificate. They do not verify the self-signed one of --peer-auto-tls."""
    return _days_left(certificate, datetime.now(UTC)) <= 0 and not is_self_signed(certificate)


def is_self_signed(certificate: x509.Certificate) -> bool:
    """Return whether a certificate is signed by its own key. The names do not tell: a CA may have the same subject."""
    return _is_issued_by(certificate, certificate)


def inspect_files(config: ConnectionConfig, now: datetime | None = None) -> tuple[FileReport, ...]:
    """Return a report on each configured file, in the order ca, cert, key, password_file. Never raises."""
    now = now or datetime.now(UTC)
    inspectors: dict[str, tuple[Path | None, Callable[[Path], FileReport]]] = {
        "ca": (config.ca, lambda path: _inspect_ca(path, now)),
        "cert": (config.cert, lambda path: _inspect_cert(path, config.ca, now)),
        "key": (config.key, lambda path: _inspect_key(path, config.cert)),
        "password_file": (config.password_file, _inspect_password),
    }
    return tuple(_report(key, path, inspect) for key, (path, inspect) in inspectors.items() if path is not None)


def connection_warnings(config: ConnectionConfig) -> tuple[Reason, ...]:
    """Return the risks in a cluster's configuration that do not concern a particular file."""
    if config.username is None or all(url.startswith("https://") for url in config.endpoints):
        return ()
    message = "username is set without https, so the password and the auth token cross the network unencrypted"
    hint = "use https. Without TLS, credentials are sent only to `endpoints` and to the hosts in `allow.peer_urls`"
    return (Reason(message, hint, Code.CREDENTIALS_PROBLEM),)


def read_trusted_certificates(ca: Path) -> bytes:
    """Return the unexpired certificates in `ca` as PEM, or the whole file if there are none. Raises OSError."""
    pem = ca.read_bytes()
    try:
        certificates = x509.load_pem_x509_certificates(pem)
    except (ValueError, x509.InvalidVersion):
        return pem  # the TLS libraries parse more leniently
    now = datetime.now(UTC)
    unexpired = [c.public_bytes(Encoding.PEM) for c in certificates if _days_left(c, now) > 0]
    return b"".join(unexpired) if unexpired else pem


def read_authorities(ca: Path | None) -> list[x509.Certificate]:
    """Return the certificates in `ca`, or none if it is not set or is unusable."""
    try:
        return _load_certificates(ca) if ca else []
    except (OSError, _UnusableFile, x509.InvalidVersion):
        return []


def format_name(name: x509.Name) -> str:
    """Format a distinguished name as "CN=client, O=Example", with control characters escaped."""
    return sanitize_prose(", ".join(f"{part.rfc4514_attribute_name}={part.value!s}" for part in name))


def describe_issuer(certificate: x509.Certificate) -> str:
    """Return the issuer's name and key ID. The name alone is ambiguous: similar clusters often share a CA name."""
    authority = get_extension(certificate, x509.AuthorityKeyIdentifier)
    name = format_name(certificate.issuer)
    if authority and authority.key_identifier:
        return f"{name} (key {authority.key_identifier.hex()[:8]})"
    return name


def subject_alt_names(certificate: x509.Certificate) -> tuple[str, ...]:
    """Return the host names and IP addresses that a certificate is valid for. The CN does not count."""
    names = get_extension(certificate, x509.SubjectAlternativeName)
    if names is None:
        return ()
    hosts = map(sanitize_prose, names.get_values_for_type(x509.DNSName))
    return (*hosts, *map(str, names.get_values_for_type(x509.IPAddress)))


def _report(key: str, path: Path, inspect: Callable[[Path], FileReport]) -> FileReport:
    try:
        return replace(inspect(path), key=key)
    except OSError as error:
        return FileReport(key, path, problem=f"cannot be read: {error.strerror}")
    except _UnusableFile as error:
        return FileReport(key, path, problem=str(error))


def _inspect_ca(path: Path, now: datetime) -> FileReport:
    certificates = _load_certificates(path)
    valid = [c for c in certificates if _days_left(c, now) > 0]
    soonest = min(valid or certificates, key=lambda c: _days_left(c, now))
    report = _inspect_validity(path, soonest, now)
    # During a CA rotation the bundle contains both the old and the new CA, so an expired one is only a warning.
    if valid:
        expired = [f"{format_name(c.subject)} has expired" for c in certificates if c not in valid]
        report = report.warned(*expired, code=Code.CERTIFICATE_EXPIRING)
    not_ca = [f"{format_name(c.subject)} is not a CA certificate" for c in certificates if not _is_ca(c)]
    return report.warned(*not_ca)


def _is_ca(certificate: x509.Certificate) -> bool:
    constraints = get_extension(certificate, x509.BasicConstraints)
    return constraints is not None and constraints.ca


def _inspect_cert(path: Path, ca: Path | None, now: datetime) -> FileReport:
    certificate = _load_certificates(path)[0]
    report = _inspect_validity(path, certificate, now)
    if not report.problem and not _allows_client_auth(certificate):
        report = replace(report, problem="is not a client certificate: its extended key usage lacks clientAuth")
    mismatch = issuer_mismatch(path, ca)
    return report.warned(mismatch) if mismatch else report


def _inspect_key(path: Path, cert: Path | None) -> FileReport:
    try:
        key = load_pem_private_key(path.read_bytes(), None)
    except TypeError:
        raise _UnusableFile(ENCRYPTED_KEY) from None
    except (ValueError, UnsupportedAlgorithm):
        raise _UnusableFile("is not a private key in PEM format") from None
    report = FileReport("", path).warned(check_file_permissions(path, path.stat().st_mode))
    try:
        cert_key = _load_certificates(cert)[0].public_key() if cert else key.public_key()
    except (OSError, _UnusableFile, ValueError, UnsupportedAlgorithm):
        return report  # covered by the certificate's own report
    encoding = (Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    if cert_key.public_bytes(*encoding) != key.public_key().public_bytes(*encoding):
        return replace(report, problem=f"does not match the certificate {cert}")
    return report


def _inspect_password(path: Path) -> FileReport:
    try:
        empty = not path.read_text("utf-8-sig").strip()
    except UnicodeDecodeError:
        raise _UnusableFile("is not UTF-8") from None
    problem = "is empty" if empty else ""
    return FileReport("", path, problem=problem).warned(check_file_permissions(path, path.stat().st_mode))


def _load_certificates(path: Path) -> list[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(path.read_bytes())
    except ValueError:
        raise _UnusableFile("contains no certificate in PEM format") from None


def _inspect_validity(path: Path, certificate: x509.Certificate, now: datetime) -> FileReport:
    """Return a report on a certificate's validity period."""
    subject = format_name(certificate.subject)
    days = _days_left(certificate, now)
    start = certificate.not_valid_before_utc
    end = certificate.not_valid_after_utc
    report = FileReport("", path, days)
    if days <= 0:
        return replace(report, problem=f"{subject} expired on {end:%Y-%m-%d}")
    if start > now:
        return replace(report, problem=f"{subject} is not valid before {start:%Y-%m-%d %H:%M} UTC; check the clock")
    warning = f"{subject} expires soon, on {end:%Y-%m-%d}" if days <= EXPIRY_WARNING_DAYS else ""
    return report.warned(warning, code=Code.CERTIFICATE_EXPIRING)


def _days_left(certificate: x509.Certificate, now: datetime) -> float:
    return (certificate.not_valid_after_utc - now) / timedelta(days=1)


def get_extension(certificate: x509.Certificate, extension_class: type[E]) -> E | None:
    """Return one of a certificate's extensions, or None if it is missing or malformed."""
    try:
        return certificate.extensions.get_extension_for_class(extension_class).value
    except (x509.ExtensionNotFound, ValueError):
        return None


def _allows_client_auth(certificate: x509.Certificate) -> bool:
    usages = get_extension(certificate, x509.ExtendedKeyUsage)
    if usages is None:
        return True
    return ExtendedKeyUsageOID.CLIENT_AUTH in usages or ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE in usages


def issuer_mismatch(cert: Path, ca: Path | None) -> str | None:
    """
    Return a message if the certificate in `cert` does not chain to a CA in `ca`.

    Returns None if it does, or if either file is unusable, which that file's own report covers. A mismatch is only a
    warning, because members may trust a different CA for client certificates.
    """
    try:
        chain = _load_certificates(cert)
        roots = _load_certificates(ca) if ca else []
    except (OSError, _UnusableFile):
        return None
    if any(is_signed_by(chain, root) for root in roots):
        return None
    return f"{format_name(chain[0].subject)} was issued by {format_name(chain[0].issuer)}, not by the CA in {ca}"


def is_signed_by(chain: Sequence[x509.Certificate], authority: x509.Certificate) -> bool:
    """
    Return whether the first certificate of `chain` is `authority`, or its signatures lead to it.

    This checks nothing else, so it only serves to explain a failure.
    """
    current, *intermediates = chain
    while current != authority and not _is_issued_by(current, authority):
        signer = next((c for c in intermediates if _is_issued_by(current, c)), None)
        if signer is None:
            return False
        intermediates.remove(signer)
        current = signer
    return True


def _is_issued_by(certificate: x509.Certificate, signer: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(signer)
    except (ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
        return False
    return True
