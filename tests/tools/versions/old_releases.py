"""
The cases of tests/cluster/test_breadth.py on the other old patch releases.

`make versions` passes this file to pytest. Its name keeps the other targets from collecting it.
"""

from __future__ import annotations

import pytest

from support.checks.everyday_commands import check_everyday_commands
from support.harness.etcd_versions import old_binary
from support.harness.ordinary_cluster import Addresses, Auth


@pytest.mark.parametrize(
    ("release", "auth", "addresses"),
    [
        ("3.5.4", Auth.NONE, Addresses.DNS),
        ("3.5.4", Auth.PASSWORD, Addresses.IPV4),
        ("3.5.4", Auth.CERTIFICATES, Addresses.IPV6),
        ("3.6.3", Auth.NONE, Addresses.IPV4),
        ("3.6.3", Auth.CERTIFICATES, Addresses.DNS),
        ("3.6.3", Auth.BOTH, Addresses.IPV6),
        ("3.6.9", Auth.PASSWORD, Addresses.IPV6),
        ("3.6.9", Auth.BOTH, Addresses.IPV4),
    ],
)
def test_everyday_commands_work_on_an_old_release(harness, tmp_path, release, auth, addresses):
    check_everyday_commands(harness, tmp_path, old_binary(release), auth, addresses)
