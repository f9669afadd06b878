"""
Every everyday command works on every ordinary cluster.

Together with tests/tools/versions/old_releases.py, which `make versions` runs, the cases cover each pair of an
authentication method and a kind of address once.
"""

from __future__ import annotations

import pytest

from support.checks.everyday_commands import check_everyday_commands
from support.harness.etcd_versions import old_binary
from support.harness.ordinary_cluster import Addresses, Auth


@pytest.mark.parametrize(
    ("auth", "addresses"),
    [(Auth.NONE, Addresses.IPV6), (Auth.PASSWORD, Addresses.DNS), (Auth.CERTIFICATES, Addresses.IPV4)],
)
def test_everyday_commands_work_on_the_pinned_release(harness, tmp_path, etcd_binary, auth, addresses):
    check_everyday_commands(harness, tmp_path, etcd_binary, auth, addresses)


def test_everyday_commands_work_where_status_requires_the_root_role(harness, tmp_path):
    """Without a token, etcd 3.6.5 takes the user from the client certificate, and denies it `Status`."""
    check_everyday_commands(harness, tmp_path, old_binary("3.6.5"), Auth.BOTH, Addresses.DNS)
