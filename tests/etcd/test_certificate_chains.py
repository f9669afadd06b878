"""memberflow accepts the certificates that etcdctl accepts, and rejects those that it rejects."""

from __future__ import annotations

import socket
import ssl
import subprocess
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from stub_members import client, try_check_status

from memberflow.etcd.transport.certificates import is_rejected_as_expired
from memberflow.etcd.transport.connection import verified_get
from memberflow.etcd.transport.verification import matching_name
from memberflow.membership.etcd import ConnectionConfig
from memberflow.membership.reasons.errors import ClusterUnreachable
from support.harness.command import eventually
from support.harness.etcd_tools import tool
from support.harness.member import Member

NOW = datetime.now(UTC)
IS_CA = x509.BasicConstraints(ca=True, path_length=None)
HOST = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
SIGNS_CERTIFICATES = x509.KeyUsage(*(False,) * 5, True, *(False,) * 3)
ENCRYPTS = x509.KeyUsage(False, False, True, True, *(False,) * 5)


@dataclass
class Identity:
    certificate: x509.Certificate
    key: Any


def issue(name, issuer, *extensions, key=None, days=9, names_issuer="by key"):
    """
    Issue a certificate with only these extensions and key identifiers. Without an issuer, it is self-signed.

    Its authority key identifier `names_issuer` "by key", "by serial number" as well, or "not at all".
    """
    key = key or ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    issuer_name, signer = (issuer.certificate.subject, issuer.key) if issuer else (subject, key)
    validity = NOW - timedelta(days=9), NOW + timedelta(days=days)
    builder = x509.CertificateBuilder(issuer_name, subject, key.public_key(), x509.random_serial_number(), *validity)
    for extension in (*extensions, x509.SubjectKeyIdentifier.from_public_key(key.public_key())):
        builder = builder.add_extension(extension, critical=extension is IS_CA)
    authority = x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key())
    if names_issuer == "by serial number":
        names = [x509.DirectoryName(issuer.certificate.issuer)]
        authority = x509.AuthorityKeyIdentifier(authority.key_identifier, names, issuer.certificate.serial_number)
    if names_issuer != "not at all":
        builder = builder.add_extension(authority, critical=False)
    return Identity(builder.sign(signer, SHA256()), key)


def like_cfssl(issuer, *extensions, days=9):
    """Issue a certificate with its CA's subject, as the cfssl recipe in Kubernetes' documentation does."""
    [name] = issuer.certificate.subject
    return issue(name.value, issuer, *extensions, days=days, names_issuer="not at all")


def renewed(authority, issuer=None, days=9):
    """Issue a CA's certificate again, with the same key and another serial number."""
    [name] = authority.certificate.subject
    return issue(name.value, issuer, IS_CA, SIGNS_CERTIFICATES, key=authority.key, days=days)


def dns_name(name):
    return x509.SubjectAlternativeName([x509.DNSName(name)])


def write(path: Path, *chain: Identity) -> None:
    """Write a chain of certificates, and next to it the key of the first."""
    path.write_bytes(b"".join(identity.certificate.public_bytes(Encoding.PEM) for identity in chain))
    path.with_suffix(".key").write_bytes(chain[0].key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))


ROOT = issue("root", None, IS_CA, SIGNS_CERTIFICATES)
BARE_ROOT = issue("bare", None, IS_CA)
INTERMEDIATE = issue("intermediate", ROOT, IS_CA, SIGNS_CERTIFICATES)
SERVER = issue("server", ROOT, HOST)
NOT_A_CA = issue("server", ROOT, HOST, x509.BasicConstraints(ca=False, path_length=None))
SELF_SIGNED = issue("server", None, HOST)
SHORT_KEY = rsa.generate_private_key(65537, 1024)
BOUND_TO_SERIAL = issue("server", ROOT, HOST, names_issuer="by serial number")
CLIENT_ONLY = x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.CLIENT_AUTH])
CONSTRAINED_ROOT = issue("root", None, IS_CA, x509.NameConstraints([x509.IPAddress(ip_network("10.0.0.0/8"))], None))
ENCRYPTING_ROOT = issue("root", None, IS_CA, ENCRYPTS)

#: The contents of `ca`, the chain that the member presents, and whether etcdctl accepts it.
CASES = {
    "conforming": ([ROOT], [SERVER], True),
    "CA from a bare openssl req": ([BARE_ROOT], [issue("server", BARE_ROOT, HOST)], True),
    "only the intermediate CA": ([INTERMEDIATE], [issue("server", INTERMEDIATE, HOST)], True),
    "only the intermediate CA, whole chain": (
        [INTERMEDIATE],
        [issue("server", INTERMEDIATE, HOST), INTERMEDIATE, ROOT],
        True,
    ),
    "only the member's certificate": ([SERVER], [SERVER], True),
    "self-signed": ([SELF_SIGNED], [SELF_SIGNED], True),
    "expired CA before its renewal": ([issue("root", None, IS_CA, key=ROOT.key, days=-1), ROOT], [SERVER], True),
    "RSA 1024": ([ROOT], [issue("server", ROOT, HOST, key=SHORT_KEY)], True),
    "subject of its CA": ([ROOT], [like_cfssl(ROOT, HOST)], True),
    "subject of its CA, which has no key usage": ([BARE_ROOT], [like_cfssl(BARE_ROOT, HOST)], True),
    "subject of its intermediate CA": ([ROOT], [like_cfssl(INTERMEDIATE, HOST), INTERMEDIATE], True),
    "renewed CA": ([renewed(ROOT)], [BOUND_TO_SERIAL], True),
    "renewed intermediate CA": (
        [ROOT],
        [issue("server", INTERMEDIATE, HOST, names_issuer="by serial number"), renewed(INTERMEDIATE, ROOT)],
        True,
    ),
    "subject of another CA": ([ROOT], [like_cfssl(issue("root", None, IS_CA), HOST)], False),
    "subject of its CA, self-signed": ([ROOT], [issue("root", None, HOST, names_issuer="not at all")], False),
    "subject of its CA, expired": ([ROOT], [like_cfssl(ROOT, HOST, days=-1)], False),
    "subject of its CA, another host": ([ROOT], [like_cfssl(ROOT, dns_name("a.example"))], False),
    "subject of its CA, for clients": ([ROOT], [like_cfssl(ROOT, HOST, CLIENT_ONLY)], False),
    "subject of its CA, which is constrained": ([CONSTRAINED_ROOT], [like_cfssl(CONSTRAINED_ROOT, HOST)], False),
    "subject of its CA, which may not sign": ([ENCRYPTING_ROOT], [like_cfssl(ENCRYPTING_ROOT, HOST)], False),
    "subject of the member that issued it": ([ROOT], [like_cfssl(SERVER, HOST), SERVER], False),
    "issued by a member that is marked as no CA": ([ROOT], [like_cfssl(NOT_A_CA, HOST), NOT_A_CA], False),
    "renewed CA that has expired": ([renewed(ROOT, days=-1)], [BOUND_TO_SERIAL], False),
    "another CA": ([BARE_ROOT], [SERVER, ROOT], False),
    "sibling of the intermediate CA": ([INTERMEDIATE], [SERVER, ROOT], False),
    "issued by a member": ([SERVER], [issue("forged", SERVER, HOST), SERVER], False),
    "another host": ([ROOT], [issue("127.0.0.1", ROOT, dns_name("a.example"))], False),
    "expired": ([ROOT], [issue("server", ROOT, HOST, days=-1)], False),
}


@pytest.fixture(scope="module")
def member(etcd_binary, tmp_path_factory):
    """Run a member with TLS. It reloads its certificate for every handshake."""
    folder = tmp_path_factory.mktemp("chains")
    write(folder / "server.crt", SERVER)
    write(folder / "ca.crt", ROOT)
    flags = (f"--cert-file={folder}/server.crt", f"--key-file={folder}/server.key")
    member = Member("alone", etcd_binary, folder, scheme="https", flags=flags)
    member.start(
        {"ETCD_INITIAL_CLUSTER": f"alone={member.peer_url}", "ETCD_INITIAL_ADVERTISE_PEER_URLS": member.peer_url}
    )
    with client(member.client_url, ca=folder / "ca.crt") as etcd:
        eventually(lambda: try_check_status(etcd), "the member to serve")
    yield member
    member.kill()


@pytest.mark.parametrize(("trusted", "presented", "is_valid"), CASES.values(), ids=CASES)
def test_certificates_are_verified_like_etcdctl(member, trusted, presented, is_valid):
    """An accepted certificate works for both gRPC and HTTP, which use different TLS libraries."""
    ca = member.directory / "ca.crt"
    write(ca, *trusted)
    write(member.directory / "server.crt", *presented)
    timeout = "20s" if is_valid else "500ms"  # etcdctl retries a failed handshake until the timeout
    options = (
        f"--endpoints={member.client_url}",
        f"--cacert={ca}",
        f"--command-timeout={timeout}",
        f"--dial-timeout={timeout}",
    )
    etcdctl = subprocess.run([tool("etcdctl"), *options, "member", "list"], capture_output=True, text=True, check=False)
    assert (etcdctl.returncode == 0) is is_valid, etcdctl.stderr
    with client(member.client_url, ca=ca) as etcd:
        if is_valid:
            assert etcd.check_status().progress
        else:
            assert try_check_status(etcd) is None
            # gRPC might reject a certificate that the HTTP client lets through.
            with pytest.raises(ssl.SSLCertVerificationError):
                verified_get(member.client_url, "/version", ConnectionConfig((), ca), 5)


@pytest.mark.parametrize("is_alternative_name", [True, False])
def test_host_name_counts_only_as_an_alternative_name(member, is_alternative_name):
    """OpenSSL and gRPC would fall back to the common name of a certificate that has no DNS name."""
    extensions = [dns_name("localhost")] if is_alternative_name else []
    write(member.directory / "ca.crt", ROOT)
    write(member.directory / "server.crt", issue("localhost", ROOT, *extensions))
    url = member.client_url.replace("127.0.0.1", "localhost")
    with client(url, ca=member.directory / "ca.crt") as etcd:
        assert etcd.any_responds([url]) is is_alternative_name


@pytest.mark.parametrize(("wildcard", "is_valid"), [("*.localhost", True), ("*.etcd", False)])
def test_wildcard_may_precede_a_single_label(member, monkeypatch, wildcard, is_valid):
    """Neither OpenSSL nor gRPC expands it. gRPC's resolver maps every name below `localhost` to the loopback."""
    resolve = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _host, *args, **options: resolve("127.0.0.1", *args, **options))
    write(member.directory / "ca.crt", ROOT)
    write(member.directory / "server.crt", issue("server", ROOT, dns_name(wildcard)))
    url = member.client_url.replace("127.0.0.1", "m1.localhost")
    with client(url, ca=member.directory / "ca.crt") as etcd:
        if is_valid:
            assert etcd.check_status().progress
        else:
            with pytest.raises(ClusterUnreachable, match=r"is valid for \*.etcd, not for m1.localhost"):
                etcd.check_status()


@pytest.mark.parametrize(
    ("name", "host", "matches"),
    [
        ("*.etcd", "m1.etcd", True),
        ("*.Etcd", "M_1.etcd.", True),
        ("*.etcd", "etcd", False),
        ("*.etcd", "a.m1.etcd", False),
        ("m*.etcd", "m1.etcd", False),
        ("*", "m1", False),
        ("*.0.0.1", "127.0.0.1", False),
        ("127.0.0.1", "127.0.0.1", False),
    ],
)
def test_dns_names_match_as_in_go(name, host, matches):
    certificate = issue("server", ROOT, dns_name(name)).certificate
    assert (matching_name(certificate, host) is not None) is matches


def test_pinned_certificate_can_be_replaced(member):
    """gRPC trusts a certificate of a renewed CA only individually, and reconnects by itself after a restart."""
    write(member.directory / "ca.crt", renewed(ROOT))
    write(member.directory / "server.crt", BOUND_TO_SERIAL)
    with client(member.client_url, ca=member.directory / "ca.crt") as etcd:
        etcd.check_status()
        member.kill()
        write(member.directory / "server.crt", issue("server", ROOT, HOST, names_issuer="by serial number"))
        member.start()
        eventually(lambda: etcd.any_responds([member.client_url]), "a response with the new certificate", 20)
        assert etcd.check_status().progress


#: The contents of `ca`, the member's certificate, and what the error must say.
CAUSES = {
    "expired": (ROOT, like_cfssl(ROOT, HOST, days=-1), "the server certificate CN=root expired on"),
    "another host": (ROOT, like_cfssl(ROOT, dns_name("a.example")), "is valid for a.example, not for 127.0.0.1"),
    "another CA": (BARE_ROOT, like_cfssl(ROOT, HOST), "was issued by CN=root, not by the CA in"),
    "expired CA": (renewed(ROOT, days=-1), BOUND_TO_SERIAL, "the CA CN=root in .* expired on"),
    "for clients": (ROOT, like_cfssl(ROOT, HOST, CLIENT_ONLY), "lacks serverAuth"),
    "RSA for encryption": (ROOT, issue("server", ROOT, HOST, ENCRYPTS, key=SHORT_KEY), "lacks digitalSignature"),
}


@pytest.mark.parametrize(("trusted", "presented", "cause"), CAUSES.values(), ids=CAUSES)
def test_rejected_certificate_is_reported_by_its_true_cause(member, trusted, presented, cause):
    write(member.directory / "ca.crt", trusted)
    write(member.directory / "server.crt", presented)
    with (
        client(member.client_url, ca=member.directory / "ca.crt") as etcd,
        pytest.raises(ClusterUnreachable, match=cause),
    ):
        etcd.check_status()


def test_expired_peer_certificate_with_the_subject_of_its_ca_is_not_taken_for_self_signed():
    assert is_rejected_as_expired(like_cfssl(ROOT, HOST, days=-1).certificate)
