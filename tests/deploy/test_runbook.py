"""The shell blocks of docs/runbook.md work when they are run in order against a real cluster."""

from __future__ import annotations

import os
import re
import shutil

import pytest
from provisioning import code_blocks

from support.harness.etcd_tools import tool
from support.harness.exec import boot, logs, lose_disk, votes
from support.repository import ROOT

TIMEOUT = 10 * 60
PAGE = (ROOT / "docs" / "runbook.md").read_text()
# Recovery from a loss of quorum needs a broken cluster, so it has tests of its own.
QUORUM_LOSS = PAGE.partition("\n## The cluster has lost quorum\n")[2].partition("\n## ")[0]
# This is an alternative to the replacement before it, so it cannot follow that one.
SAME_MACHINE = PAGE.partition("\n### On the same machine\n")[2].partition("\n## ")[0]
IN_ORDER = PAGE.replace(QUORUM_LOSS, "").replace(SAME_MACHINE, "")
BLOCKS = re.findall(r"^ *```sh\n(.*?)^ *```", IN_ORDER, re.MULTILINE | re.DOTALL)
MOVE_ASIDE, RESTORE = code_blocks("### No voter has its data", PAGE)


@pytest.mark.timeout(2 * TIMEOUT)
def test_runbook_commands_succeed_in_order(host, harness):
    """The script stops at the first failure. Some blocks are preceded by a command that creates their situation."""
    cluster = harness.cluster(fresh=True)
    new, cancelled = cluster.new_member("etcd-4"), cluster.new_member("etcd-5")
    cluster.cleanups.append(lambda: host.kill_pid_in(host.directory / "etcd-4.pid"))
    (host.directory / "etcdctl").symlink_to(tool("etcdctl"))
    preludes = {
        "memberflow replace prod": f"kill -9 {cluster.members[2].process.pid}\n",
        "memberflow cancel prod": f"memberflow join prod etcd-5 --peer-url {cancelled.peer_url} --until added\n",
    }
    substitutions = {
        "https://10.0.0.11:2379": cluster.members[0].client_url,
        "https://10.0.0.12:2379": cluster.members[1].client_url,
        "https://10.0.0.14:2379": new.client_url,
        "https://10.0.0.14:2380": new.peer_url,
        "systemctl enable --now etcd": str(host.start_script(new, host.directory / "join.env")),
        " prod ": f" {cluster.name} ",
    }
    script = "".join(next((preludes[text] for text in preludes if text in block), "") + block for block in BLOCKS)
    for placeholder, value in substitutions.items():
        assert placeholder in script, placeholder
        script = script.replace(placeholder, value)
    path = f"{host.directory}:{host.env['PATH']}"
    result = host.run("sh", "-exc", script, cwd=host.directory, timeout=TIMEOUT, PATH=path)
    assert result.code == 0, result
    assert host.voters(cluster) == {"etcd-1", "etcd-2", "etcd-4"}


def paste(block, host, data_dir):
    """Run a block of the restore procedure in a shell that goes on after a failure. `systemctl` does nothing."""
    script = block.replace("etcdutl", str(tool("etcdutl"))).replace("/var/lib/etcd", str(data_dir))
    script = script.replace("etcd:", f"{os.getuid()}")
    return host.run("sh", "-xc", f"systemctl() {{ :; }}\n{script}", cwd=host.directory)


def contents(directory):
    return {path.relative_to(directory): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.mark.timeout(TIMEOUT)
def test_restore_rejects_a_damaged_snapshot_and_is_safe_to_repeat(host, harness):
    endpoint = harness.cluster().members[0].client_url
    snapshot, data_dir = host.directory / "etcd.db", host.directory / "data"
    member = data_dir / "member"
    assert host.run(tool("etcdctl"), f"--endpoints={endpoint}", "snapshot", "save", snapshot).code == 0
    intact = snapshot.read_bytes()

    snapshot.write_bytes(intact[:-32] + bytes(32))  # the file ends with its SHA-256
    damaged = paste(RESTORE, host, data_dir)
    assert "expected sha256" in damaged.stderr, damaged
    assert not member.exists(), damaged

    snapshot.write_bytes(intact)
    restored = paste(RESTORE, host, data_dir)
    assert restored.code == 0, restored
    assert {path.name for path in member.iterdir()} == {"snap", "wal"}

    (member / "wal" / "later-writes").touch()
    before = contents(member)
    repeated = paste(RESTORE, host, data_dir)
    assert repeated.code != 0, repeated
    assert contents(member) == before


@pytest.mark.timeout(TIMEOUT)
def test_members_database_is_restored_without_the_hash_check(host, harness):
    cluster = harness.cluster(1, stable=False)
    [member] = cluster.members
    etcdctl = (tool("etcdctl"), f"--endpoints={member.client_url}")
    assert host.run(*etcdctl, "put", "key", "saved").code == 0
    member.stop()
    data_dir = member.directory / "data"
    assert paste(MOVE_ASIDE, host, data_dir).code == 0
    shutil.copy(data_dir / "member.before-restore" / "snap" / "db", host.directory / "etcd.db")
    assert paste(RESTORE, host, data_dir).code != 0
    restored = paste(RESTORE.replace("etcd.db", "etcd.db --skip-hash-check"), host, data_dir)
    assert restored.code == 0, restored
    cluster.revive(member)
    assert host.run(*etcdctl, "get", "key").stdout.split() == ["key", "saved"]


def test_moving_data_aside_keeps_every_earlier_copy(host):
    data_dir = host.directory / "data"
    for attempt in "123":
        (data_dir / "member").mkdir(parents=True)
        (data_dir / "member" / "db").write_text(attempt)
        moved = paste(MOVE_ASIDE, host, data_dir)
        assert moved.code == 0, moved
    assert sorted(path.read_text() for path in data_dir.glob("member.*/db")) == ["1", "2", "3"]


@pytest.mark.timeout(2 * TIMEOUT)
def test_snapshot_is_restored_beside_a_waiting_exec(host, harness):
    """All three machines have lost their disks. The second one is started before `cluster_id` has been updated."""
    cluster = harness.cluster(fresh=True)
    harness.record_cluster_id(cluster)
    first, second, _ = cluster.members
    etcdctl = (tool("etcdctl"), f"--endpoints={first.client_url}")
    assert host.run(*etcdctl, "put", "key", "saved").code == 0
    assert host.run(*etcdctl, "snapshot", "save", "etcd.db", cwd=host.directory).code == 0
    for member in cluster.members:
        lose_disk(member)
    logs(boot(cluster, first), "(ClusterUnreachable)")

    first.stop()
    script = MOVE_ASIDE + RESTORE.replace("https://10.0.0.11:2380", first.peer_url)
    restored = paste(script, host, first.directory / "data")
    assert restored.code == 0, restored
    logs(boot(cluster, first), "of cluster")
    new_id = re.search(r"of cluster (\w+)", first.process.log.read_text())[1]
    first.wait_until_serving()

    status = harness.run("status", cluster.name)
    assert status.code == 1, status
    assert status.stderr.splitlines()[-1] == f'  cluster_id = "{new_id}"', status
    logs(boot(cluster, second), f'cluster_id = "{new_id}"')
    assert "(WrongCluster) (WrongCluster)" not in second.process.log.read_text()
    cluster.access["cluster_id"] = new_id
    harness.write_clusters_file()
    votes(cluster, second)
    assert host.run(tool("etcdctl"), f"--endpoints={second.client_url}", "get", "key").stdout.split() == [
        "key",
        "saved",
    ]
