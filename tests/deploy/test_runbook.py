"""The shell blocks of docs/runbook.md work when they are run in order against a real cluster."""

from __future__ import annotations

import os
import re
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest

from support.harness.etcd_tools import tool
from support.harness.exec import boot, logs, lose_disk, votes
from support.repository import ROOT

TIMEOUT = 10 * 60
PAGE = (ROOT / "docs" / "runbook.md").read_text()
# Recovery from a loss of quorum needs a broken cluster, so it has tests of its own.
QUORUM_LOSS = PAGE.partition("\n## The cluster has lost quorum\n")[2].partition("\n## ")[0]
BLOCKS = re.findall(r"^ *```sh\n(.*?)^ *```", PAGE.replace(QUORUM_LOSS, ""), re.MULTILINE | re.DOTALL)


@pytest.fixture
def webhook():
    """The URL of a webhook receiver, and the request bodies that it has received."""
    bodies = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            bodies.append(self.rfile.read(int(self.headers["Content-Length"])).decode())
            self.send_response(204)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}", bodies
        server.shutdown()


@pytest.mark.timeout(2 * TIMEOUT)
def test_runbook_commands_succeed_in_order(host, harness, webhook):
    """The script stops at the first failure. Some blocks are preceded by a command that creates their situation."""
    webhook_url, webhook_bodies = webhook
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
        "https://hooks.example/etcd": webhook_url,
        "systemctl start etcd": str(host.start_script(new, host.directory / "join.env")),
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
    assert len(webhook_bodies) == 1
    assert '"replaced"' in webhook_bodies[0]


@pytest.mark.timeout(2 * TIMEOUT)
def test_snapshot_is_restored_beside_a_waiting_exec(host, harness):
    """All three machines have lost their disks. The second one is started before `cluster_id` has been updated."""
    procedure = QUORUM_LOSS.partition("### No voter has its data")[2]
    move_aside, restore = re.findall(r"^ *```sh\n(.*?)^ *```", procedure, re.MULTILINE | re.DOTALL)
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
    script = move_aside.replace("systemctl stop etcd", "") + restore.replace("etcdutl", str(tool("etcdutl")))
    script = script.replace("/var/lib/etcd", str(first.directory / "data")).replace("etcd:", f"{os.getuid()}")
    restored = host.run("sh", "-exc", script.replace("https://10.0.0.11:2380", first.peer_url), cwd=host.directory)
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
