"""memberflow accepts the certificates that etcdctl accepts, and rejects those that it rejects."""

from __future__ import annotations

import subprocess
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from stub_members import client, try_check_status

from support.harness.command import eventually
from support.harness.etcd_tools import tool
from support.harness.member import Member

NOW = datetime.now(UTC)
IS_CA = x509.BasicConstraints(ca=True, path_length=None)
HOST = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
SIGNS_CERTIFICATES = x509.KeyUsage(*(False,) * 5, True, *(False,) * 3)


@dataclass
class Identity:
    certificate: x509.Certificate
    key: Any


def issue(name, issuer, *extensions, key=None, days=9):
    """Issue a certificate with only these extensions and key identifiers. Without an issuer, it is self-signed."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    issuer_name, signer = (issuer.certificate.subject, issuer.key) if issuer else (subject, key)
    validity = NOW - timedelta(days=9), NOW + timedelta(days=days)
    builder = x509.CertificateBuilder(issuer_name, subject, key.public_key(), x509.random_serial_number(), *validity)
    key_ids = (
        x509.SubjectKeyIdentifier.from_public_key(key.public_key()),
        x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()),
    )
    for extension in (*extensions, *key_ids):
        builder = builder.add_extension(extension, critical=extension is IS_CA)
    return Identity(builder.sign(signer, SHA256()), key)


def write(path: Path, *chain: Identity) -> None:
    """Write a chain of certificates, and next to it the key of the first."""
    path.write_bytes(b"".join(identity.certificate.public_bytes(Encoding.PEM) for identity in chain))
    path.with_suffix(".key").write_bytes(chain[0].key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))


ROOT = issue("root", None, IS_CA, SIGNS_CERTIFICATES)
BARE_ROOT = issue("bare", None, IS_CA)
INTERMEDIATE = issue("intermediate", ROOT, IS_CA, SIGNS_CERTIFICATES)
SERVER = issue("server", ROOT, HOST)
SELF_SIGNED = issue("server", None, HOST)
SHORT_KEY = rsa.generate_private_key(65537, 1024)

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
    "another CA": ([BARE_ROOT], [SERVER, ROOT], False),
    "sibling of the intermediate CA": ([INTERMEDIATE], [SERVER, ROOT], False),
    "issued by a member": ([SERVER], [issue("forged", SERVER, HOST), SERVER], False),
    "another host": (
        [ROOT],
        [issue("127.0.0.1", ROOT, x509.SubjectAlternativeName([x509.DNSName("a.example")]))],
        False,
    ),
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


@pytest.mark.parametrize("is_alternative_name", [True, False])
def test_host_name_counts_only_as_an_alternative_name(member, is_alternative_name):
    """OpenSSL and gRPC would fall back to the common name of a certificate that has no DNS name."""
    extensions = [x509.SubjectAlternativeName([x509.DNSName("localhost")])] if is_alternative_name else []
    write(member.directory / "ca.crt", ROOT)
    write(member.directory / "server.crt", issue("localhost", ROOT, *extensions))
    url = member.client_url.replace("127.0.0.1", "localhost")
    with client(url, ca=member.directory / "ca.crt") as etcd:
        assert etcd.any_responds([url]) is is_alternative_name
