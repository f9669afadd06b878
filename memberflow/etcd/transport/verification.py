"""
A second verification, for the server certificates that etcdctl accepts and OpenSSL rejects.

Go finds a certificate's issuer by name and signature, and allows a wildcard before a single label (`Verify` and
`VerifyHostname` in crypto/x509). OpenSSL is stricter in three ways:

- It takes a certificate for self-signed if that has its CA's subject and no authority key ID, as cfssl issues it.
- It rejects a renewed CA if the certificate names the serial number of the old one (`issuer:always`).
- It ignores a wildcard such as `*.etcd`.

Python cannot overrule OpenSSL during a handshake, so the context of this module verifies right after it, with
`cryptography`. That cannot replace OpenSSL, because it rejects other CAs that Go accepts, such as Ed25519 ones.
"""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import Any

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID
from cryptography.x509.verification import Criticality, ExtensionPolicy, PolicyBuilder, Store, VerificationError

from memberflow.etcd.transport.certificates import get_extension, read_certificate
from memberflow.membership.reasons.escaping import sanitize_prose


class FallbackContext(ssl.SSLContext):
    """A client context whose handshakes raise SSLCertVerificationError unless `verify_server` accepts the server."""

    authorities: Sequence[x509.Certificate]

    @classmethod
    def trusting(cls, authorities: Sequence[x509.Certificate]) -> FallbackContext:
        context = cls(ssl.PROTOCOL_TLS_CLIENT)
        context.authorities = authorities
        context.sslobject_class = _VerifyingObject
        context.sslsocket_class = _VerifyingSocket
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        return context


class _VerifyingObject(ssl.SSLObject):
    def do_handshake(self) -> None:
        super().do_handshake()
        _verify_handshake(self)


class _VerifyingSocket(ssl.SSLSocket):
    def do_handshake(self, block: bool = False) -> None:  # noqa: FBT001, FBT002  (the signature is inherited)
        super().do_handshake(block)
        _verify_handshake(self)


def _verify_handshake(connection: ssl.SSLObject | ssl.SSLSocket) -> None:
    assert isinstance(connection.context, FallbackContext)
    try:
        verify_server(presented_chain(connection), connection.server_hostname or "", connection.context.authorities)
    except (VerificationError, ValueError) as cause:
        error = ssl.SSLCertVerificationError()
        error.verify_message = sanitize_prose(str(cause))
        raise error from cause


def presented_chain(connection: ssl.SSLObject | ssl.SSLSocket) -> list[x509.Certificate]:
    """Return the certificates that the server has sent, starting with its own. Empty if that one is malformed."""
    # `get_unverified_chain` is public only since Python 3.13.
    sent = connection._sslobj.get_unverified_chain() or ()  # type: ignore[union-attr]  # noqa: SLF001
    chain = [read_certificate(ssl.PEM_cert_to_DER_cert(certificate.public_bytes())) for certificate in sent]
    if not chain or chain[0] is None:
        return []
    return [certificate for certificate in chain if certificate]


def verify_server(chain: Sequence[x509.Certificate], host: str, authorities: Sequence[x509.Certificate]) -> None:
    """
    Verify that the first certificate of `chain` is valid for a server at `host`, and leads to one of the `authorities`.

    The library checks the signatures, the validity periods, the basic constraints and the name constraints. Raises
    VerificationError, or ValueError if there are no `authorities`.
    """
    if not chain:
        raise VerificationError("the certificate is malformed")
    either = Criticality.AGNOSTIC
    # Go does not enforce the Web PKI's profile, which is the library's default.
    server_policy = ExtensionPolicy.permit_all().may_be_present(x509.ExtendedKeyUsage, either, _require_server_auth)
    ca_policy = server_policy.require_present(x509.BasicConstraints, either, None)
    ca_policy = ca_policy.may_be_present(x509.KeyUsage, either, _require_cert_sign)
    builder = PolicyBuilder().store(Store(list(authorities)))
    builder = builder.extension_policies(ca_policy=ca_policy, ee_policy=server_policy)
    # With these policies, a client verifier differs from a server verifier only in leaving the host name to us.
    builder.build_client_verifier().verify(chain[0], list(chain[1:]))
    if matching_name(chain[0], host) is None:
        raise VerificationError(f"the certificate is not valid for {host}")


def matching_name(certificate: x509.Certificate, host: str) -> str | None:
    """Return the subject alternative name that covers `host`, or None. A wildcard stands for exactly one label."""
    names = get_extension(certificate, x509.SubjectAlternativeName)
    if names is None:
        return None
    with suppress(ValueError):
        return host if ip_address(host) in names.get_values_for_type(x509.IPAddress) else None
    host = host.lower().removesuffix(".")
    _, _, domain = host.partition(".")
    candidates = (host, f"*.{domain}") if domain else (host,)
    dns_names = {name.lower() for name in names.get_values_for_type(x509.DNSName)}
    return next((name for name in candidates if name in dns_names), None)


def _require_server_auth(_policy: Any, _certificate: x509.Certificate, usages: x509.ExtendedKeyUsage | None) -> None:
    if usages is not None and ExtendedKeyUsageOID.SERVER_AUTH not in usages:
        raise ValueError("the extended key usage lacks serverAuth")


def _require_cert_sign(_policy: Any, _certificate: x509.Certificate, usage: x509.KeyUsage | None) -> None:
    if usage is not None and not usage.key_cert_sign:
        raise ValueError("the key usage of the CA lacks keyCertSign")
