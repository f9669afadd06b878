"""Fixtures for the etcd client tests."""

from __future__ import annotations

import pytest
import trustme
from stub_members import client, enable_auth, try_check_status

from support.harness.core import eventually
from support.harness.member import Member


@pytest.fixture
def single(etcd_binary, tmp_path):
    """Run a single member without TLS, auth or a relay."""
    member = Member("alone", etcd_binary, tmp_path / "alone")
    member.start(
        {"ETCD_INITIAL_CLUSTER": f"alone={member.peer_url}", "ETCD_INITIAL_ADVERTISE_PEER_URLS": member.peer_url}
    )
    member.wait_until_serving()
    yield member
    member.stop()


@pytest.fixture(scope="module")
def tls(etcd_binary, tmp_path_factory):
    """Run a member that requires client certificates. Yield it, its directory and the client's TLS files."""
    folder = tmp_path_factory.mktemp("tls")
    authority = trustme.CA()
    authority.cert_pem.write_to_path(folder / "ca.crt")
    authority.private_key_pem.write_to_path(folder / "ca.key")
    for name in ("server", "client"):
        issued = authority.issue_cert("127.0.0.1", "localhost", common_name=name)
        issued.cert_chain_pems[0].write_to_path(folder / f"{name}.crt")
        issued.private_key_pem.write_to_path(folder / f"{name}.key")
    trustme.CA().cert_pem.write_to_path(folder / "other-ca.crt")
    member = Member("safe", etcd_binary, folder / "safe", scheme="https")
    member.flags = (
        f"--cert-file={folder}/server.crt",
        f"--key-file={folder}/server.key",
        f"--trusted-ca-file={folder}/ca.crt",
        "--client-cert-auth",
    )
    member.start(
        {"ETCD_INITIAL_CLUSTER": f"safe={member.peer_url}", "ETCD_INITIAL_ADVERTISE_PEER_URLS": member.peer_url}
    )
    access = {"ca": folder / "ca.crt", "cert": folder / "client.crt", "key": folder / "client.key"}
    with client(member.client_url, **access) as etcd:
        eventually(lambda: try_check_status(etcd), "the member to serve")
    yield member, folder, access
    member.stop()


@pytest.fixture
def guarded(single, tmp_path):
    """Return a member with auth enabled and a token TTL of two seconds."""
    single.stop()
    single.flags = ("--auth-token-ttl=2",)
    single.start()
    single.wait_until_serving()
    enable_auth(single)
    (tmp_path / "password").write_text("pass-of-root\n")
    return single
