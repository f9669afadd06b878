"""The health check on the older etcd versions, under writes and with auth enabled."""

from __future__ import annotations

from pathlib import Path

import pytest

from memberflow.etcd.client import EtcdClient
from memberflow.membership.etcd import ConnectionConfig
from memberflow.membership.model.status import BlockedBy
from support.checks.write_load import WriteLoad
from support.faults.disks import defragmenting, diverge, hung_disk
from support.harness.auth import PASSWORD, credentials, enable_auth
from support.harness.core import follower
from support.harness.etcd_versions import latest_binary


@pytest.mark.parametrize("minor", ["3.5", "3.6"])
def test_health_check_finds_diverged_and_stalled_voter(harness, tmp_path, minor):
    cluster = harness.cluster(binary=latest_binary(minor), stable=False)
    password_file = Path(credentials(tmp_path, "root", PASSWORD)["password_file"])
    urls = tuple(member.client_url for member in cluster.members)
    etcd, odd = EtcdClient(ConnectionConfig(urls, username="root", password_file=password_file)), follower(cluster)
    odd_id = cluster.id_of(odd)
    with WriteLoad(cluster):
        assert not any(etcd.with_health(etcd.check_status()).health.revision_conflicts for _ in range(20))
    with defragmenting(cluster, odd):
        assert etcd.check_status().blocked == {odd_id: BlockedBy.DEFRAGMENTATION}
    diverge(cluster, odd)
    enable_auth(cluster)
    etcd = EtcdClient(ConnectionConfig(urls, username="root", password_file=password_file))
    assert etcd.with_health(etcd.check_status()).diverged == {odd_id}
    with hung_disk(odd):
        assert etcd.with_health(etcd.check_status()).health.stalled == (odd_id,)
