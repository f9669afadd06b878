"""The probe for a copy of the cluster, against real peer ports: with TLS, and with an etcd that is not a copy."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trustme
from stub_members import client

from memberflow.etcd.client import EtcdClient
from memberflow.local.etcd_cluster import kill_all
from support.faults.disks import start_copy
from support.harness.member import Member
from support.harness.secure_cluster import SecureCluster


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("copies")


@pytest.fixture(scope="module")
def cluster(folder, etcd_binary):
    """Run three voters with client and peer mutual TLS, and with auth."""
    cluster = SecureCluster(folder, etcd_binary)
    cluster.start()
    yield cluster
    cluster.stop()


@pytest.fixture(scope="module")
def status(cluster):
    return cluster.check_status()


@pytest.fixture
def copy_with(cluster, status, etcd_binary, tmp_path, request):
    """Return a function that starts a copy of a follower with these flags, and returns its https peer URL."""

    def start(*flags):
        copy = Member("copy", etcd_binary, tmp_path / "copy")
        copy.peer = f"https://127.0.0.1:{copy.peer_port}"
        copy.flags = (f"--listen-peer-urls={copy.peer}", *flags)
        request.addfinalizer(copy.stop)
        start_copy(next(member for member in cluster.members if member.name == follower(status).name), copy)
        return copy.peer

    return start


def follower(status):
    return next(voter for voter in status.voters if voter.id != status.leader)


def other_voters(status):
    return {voter.id for voter in status.voters} - {follower(status).id}


def test_copy_that_requires_a_client_certificate_is_found_only_with_a_trusted_one(
    cluster, status, copy_with, folder, tmp_path
):
    """A rejected handshake and a missing file are no evidence of a copy, and raise no error."""
    url = copy_with(
        f"--peer-cert-file={folder}/member.crt",
        f"--peer-key-file={folder}/member.key",
        f"--peer-trusted-ca-file={folder}/ca.crt",
        "--peer-client-cert-auth",
    )
    untrusted = tmp_path / "untrusted.pem"
    missing = tmp_path / "missing.pem"
    trustme.CA().issue_cert("worker").private_key_and_cert_chain_pem.write_to_path(untrusted)
    assert EtcdClient(cluster.access).voters_removed_at([url], status) == other_voters(status)
    for pem in (None, untrusted, missing):
        etcd = EtcdClient(replace(cluster.access, cert=pem, key=pem))
        assert etcd.voters_removed_at([url], status) == set(), pem


def test_copy_with_a_self_signed_certificate_is_found_with_and_without_a_client_certificate(cluster, status, copy_with):
    url = copy_with("--peer-auto-tls")
    for access in (cluster.access, replace(cluster.access, cert=None, key=None)):
        assert EtcdClient(access).voters_removed_at([url], status) == other_voters(status)


def test_another_cluster_is_not_a_copy(cluster, status, single):
    assert EtcdClient(cluster.access).voters_removed_at([single.peer_url], status) == set()
    assert "cluster ID mismatch" in single.process.log.read_text()


def test_removed_member_that_has_returned_is_not_a_copy(harness):
    """It knows some voters, and has never heard of those that joined later. It runs only until it reaches a voter."""
    cluster = harness.cluster(fresh=True)
    cluster.single_use = True
    leader = cluster.leader()
    removed = next(member for member in cluster.members if member is not leader)
    removed_id = cluster.id_of(removed)
    removed.kill()
    with client(leader.client_url) as etcd:
        etcd.check_status()
        etcd.remove(removed_id, 5)
        status = etcd.check_status().with_voter("abc")
        kill_all(cluster.members)
        removed.start()
        removed.wait_for_peer_port()
        assert etcd.voters_removed_at([removed.peer_url], status) == set()
    log = removed.process.log.read_text()
    assert "ignored streaming request" in log  # 412
    assert "failed to find remote peer" in log  # 404
