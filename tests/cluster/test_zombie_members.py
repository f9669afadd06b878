"""Members that were removed, and that etcd lists again after an upgrade (etcd#20967)."""

from __future__ import annotations

import json
import re
import subprocess

from support.harness.core import eventually
from support.harness.etcd_tools import tool
from support.harness.etcd_versions import etcd_3_5_1, latest_binary, patch_version

GONE = "abcdef0123456789"
ROW = {"id": int(GONE, 16), "peerURLs": ["http://127.0.0.1:1"], "name": "old", "clientURLs": ["http://127.0.0.1:2"]}


def list_again(member):
    """The member starts with the row in its database, as etcd 3.6 after a 3.5 that left it there."""
    member.stop()
    database = member.directory / "data" / "member" / "snap" / "db"
    subprocess.run([tool("relist"), database, GONE, json.dumps(ROW)], check=True, timeout=60)
    member.start()
    member.wait_until_serving()


def test_a_removed_member_that_is_listed_again_has_no_vote(harness):
    """During the upgrade there is one cluster, and afterwards three voters. To remove it would crash all of them."""
    cluster = harness.cluster(binary=latest_binary("3.6"))  # from 3.7 on, such a member really votes

    def seen():
        end = eventually(lambda: (end := harness.run("status", cluster.name)).code == 0 and end, "a look")
        return re.sub(r"\s+", " ", end.stdout)

    healthy = f"3 voters, etcd {patch_version('3.6')}. One may die"
    first, *others = cluster.members
    list_again(first)
    told = seen()
    assert healthy in told
    assert "differ" not in told
    assert "another cluster" not in told

    for member in others:
        list_again(member)
    assert GONE in cluster.roles()
    told = seen()
    assert healthy in told
    assert f"old ({GONE}) has left the cluster, and etcd lists it again" in told

    end = cluster.remove(GONE, "--force").wait()
    assert (end.code, end.json["outcome"]) == (5, "refused"), end
    assert "etcd would crash" in end.json["hint"]
    assert cluster.changes() == []


def test_a_newer_member_that_brings_them_back_gets_no_vote(harness):
    """It gets the database of an old 3.5 by a snapshot, and its own list has them before it votes."""
    cluster = harness.cluster(binary=etcd_3_5_1(), flags=("--snapshot-count=5",))
    for member in cluster.members:
        list_again(member)
    assert GONE not in cluster.roles()  # 3.5 has another list
    client = cluster.client(cluster.leader())
    for _ in range(5200):  # more than etcd keeps for a slow follower
        client.put("a key", "a value")
    client.close()
    join = cluster.join(cluster.new_member(binary=latest_binary("3.6")))
    join.start_member()
    end = join.wait()
    assert (end.code, end.json["outcome"], end.json["failure"]) == (1, "rolled-back", "UnfitMember"), end
    assert f"it lists members that have left: {GONE}" in end.json["reason"]
    assert set(cluster.roles().values()) == {"voter"}
