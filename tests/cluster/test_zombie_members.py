"""Zombie members: removed members that etcd lists again after an upgrade (etcd#20967)."""

from __future__ import annotations

import json
import re
import subprocess

from memberflow.membership.reasons.failures import Failure
from support.checks.member_states import assert_refused
from support.harness.core import eventually, follower
from support.harness.etcd_tools import tool
from support.harness.etcd_versions import latest_binary, old_binary, patch_version
from support.harness.relay import Fault

ZOMBIE_ID = "abcdef0123456789"
ZOMBIE_RECORD = {
    "id": int(ZOMBIE_ID, 16),
    "peerURLs": ["http://127.0.0.1:1"],
    "name": "old",
    "clientURLs": ["http://127.0.0.1:2"],
}


def plant_zombie(member):
    """Restart the member with a zombie in its database, as after an upgrade to 3.6 from an affected 3.5 release."""
    member.stop()
    database = member.directory / "data" / "member" / "snap" / "db"
    subprocess.run([tool("relist"), database, ZOMBIE_ID, json.dumps(ZOMBIE_RECORD)], check=True, timeout=60)
    member.start()
    member.wait_until_serving()


def test_zombie_is_not_counted_as_voter_and_cannot_be_removed(harness):
    """Status shows no split during the upgrade, and three voters after it. A removal would crash every member."""
    cluster = harness.cluster(binary=latest_binary("3.6"))  # from 3.7 on, a zombie does count as a voter

    def status_output():
        result = eventually(
            lambda: (result := harness.run("status", cluster.name)).code == 0 and result, "a successful status check"
        )
        return re.sub(r"\s+", " ", result.stdout)

    healthy = f"3/3 voters healthy, failure tolerance 1, etcd {patch_version('3.6')}"
    first, *others = cluster.members
    plant_zombie(first)
    output = status_output()
    assert healthy in output
    assert "differ" not in output
    assert "another cluster" not in output

    for member in others:
        plant_zombie(member)
    assert ZOMBIE_ID in cluster.roles()
    output = status_output()
    assert healthy in output
    assert f"old ({ZOMBIE_ID}) is a zombie member" in output

    result = cluster.remove(ZOMBIE_ID, "--force").wait()
    assert result.code == 5, result
    assert result.json["outcome"] == "refused", result
    assert "etcd would crash" in result.json["hint"]
    assert cluster.changes() == []


def test_zombie_is_neither_counted_nor_removed_without_http(harness):
    """Only `/debug/vars` tells a zombie from a dead voter."""
    cluster = harness.cluster(binary=latest_binary("3.6"), stable=False)
    cluster.inject(*(Fault(f"GET {path}", "refuse", times=None) for path in ("/debug/vars", "/metrics")))
    for member in cluster.members:
        plant_zombie(member)
    assert_refused(cluster.remove(follower(cluster).name).wait(), Failure.TOO_FEW_VOTERS)

    assert_refused(cluster.remove(ZOMBIE_ID, "--dry-run").wait(), Failure.QUORUM_AT_RISK)
    leader = cluster.leader()
    # The leader misses one request as the change starts.
    cluster.relays[leader.name].inject(Fault("Status", "delay", seconds=7))
    result = cluster.remove(ZOMBIE_ID).wait()
    assert_refused(result, Failure.QUORUM_AT_RISK)
    assert "may be a zombie" in result.json["reason"]
    assert cluster.changes() == []


def test_new_member_that_lists_zombies_is_rolled_back(harness):
    """A 3.6 member receives a 3.5 database in a snapshot, and lists the zombies before it is promoted."""
    cluster = harness.cluster(binary=old_binary("3.5.1"), flags=("--snapshot-count=5",))
    for member in cluster.members:
        plant_zombie(member)
    assert ZOMBIE_ID not in cluster.roles()  # 3.5 reads its member list from the v2 store
    client = cluster.client(cluster.leader())
    for _ in range(5200):  # more entries than etcd retains for a slow follower
        client.put("a key", "a value")
    client.close()
    join = cluster.join(cluster.new_member(binary=latest_binary("3.6")))
    join.start_member()
    result = join.wait()
    assert result.code == 1, result
    assert result.json["outcome"] == "rolled-back", result
    assert result.json["failure"] == "UnfitMember", result
    assert f"lists zombie members (etcd#20967): {ZOMBIE_ID}" in result.json["reason"]
    assert set(cluster.roles().values()) == {"voter"}
