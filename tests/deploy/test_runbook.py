"""docs/runbook.md: its commands are run in one shell, one after the other, on a real cluster."""

from __future__ import annotations

import re
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest
from provisioning import ROOT

from support.harness.etcd_tools import tool

MINUTES = 10 * 60
BLOCKS = re.findall(r"^```sh\n(.*?)^```", (ROOT / "docs" / "runbook.md").read_text(), re.MULTILINE | re.DOTALL)


@pytest.fixture
def hook():
    """A system that is told how a change ended, and all that it was told."""
    told = []

    class Hook(BaseHTTPRequestHandler):
        def do_POST(self):
            told.append(self.rfile.read(int(self.headers["Content-Length"])).decode())
            self.send_response(204)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Hook) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}", told
        server.shutdown()


@pytest.mark.timeout(2 * MINUTES)
def test_its_commands_run_in_one_shell(host, harness, hook):
    """The first failure ends the shell. Before some of the commands a voter dies, or a join begins."""
    cluster = harness.cluster(fresh=True)
    new, later = cluster.new_member("etcd-4"), cluster.new_member("etcd-5")
    cluster.cleanups.append(lambda: host.kill_pid_in(host.directory / "etcd-4.pid"))
    (host.directory / "etcdctl").symlink_to(tool("etcdctl"))
    scenes = {
        "memberflow replace prod": f"kill -9 {cluster.members[2].process.pid}\n",
        "memberflow cancel prod": f"memberflow join prod etcd-5 --peer-url {later.peer_url} --until added\n",
    }
    changes = {
        "https://10.0.0.11:2379": cluster.members[0].client_url,
        "https://10.0.0.12:2379": cluster.members[1].client_url,
        "https://10.0.0.14:2379": new.client_url,
        "https://10.0.0.14:2380": new.peer_url,
        "https://hooks.example/etcd": hook[0],
        "systemctl start etcd": str(host.start_script(new, host.directory / "join.env")),
        " prod ": f" {cluster.name} ",
    }
    script = "".join(next((scenes[text] for text in scenes if text in block), "") + block for block in BLOCKS)
    for old, now in changes.items():
        assert old in script, old
        script = script.replace(old, now)
    path = f"{host.directory}:{host.env['PATH']}"
    done = host.run("sh", "-exc", script, cwd=host.directory, timeout=MINUTES, PATH=path)
    assert done.code == 0, done
    assert host.voters(cluster) == {"etcd-1", "etcd-2", "etcd-4"}
    assert ['"replaced"' in text for text in hook[1]] == [True]
