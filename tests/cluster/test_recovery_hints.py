"""After a disaster, the warnings name what is wrong, and following their hints repairs the cluster."""

from __future__ import annotations

import re
import shlex
import subprocess
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

from memberflow.local.processes import free_port
from memberflow.membership.reasons.codes import Code
from support.checks.member_states import states, status_json, warning
from support.faults.disks import diverge, make_leader
from support.harness.core import eventually
from support.harness.etcd_tools import etcdctl_shell


def test_survivor_that_still_forces_a_new_cluster_is_reported(harness):
    cluster = harness.cluster(1, flags=("--force-new-cluster",), stable=False)
    survivor, new = cluster.leader(), cluster.new_member()
    join = cluster.join(new)
    join.member_env()
    assert Code.FORCE_NEW_CLUSTER in [w["code"] for w in harness.view(cluster.workflow_id(new))["warnings"]]
    join.start_member()
    assert join.wait().code == 0
    make_leader(cluster, new)
    assert survivor.name in warning(status_json(harness, cluster), Code.FORCE_NEW_CLUSTER)["message"]


def test_refresh_is_advised_only_once_there_are_min_voters(harness):
    """Right after a quorum recovery, it would leave the survivor as the only endpoint."""
    cluster = harness.cluster(1)
    cluster.policy = {"min_voters": 2}
    cluster.endpoints_override = [*cluster.endpoints(), f"http://127.0.0.1:{free_port()}"]
    harness.write_clusters_file()
    output = harness.run("status", cluster.name).stdout
    assert "memberflow join" in output, output
    assert "--refresh" not in output, output
    assert cluster.endpoints_override[-1] in output, output
    join = cluster.join(cluster.new_member())
    join.start_member()
    assert join.wait().code == 0
    output = harness.run("status", cluster.name).stdout
    assert "memberflow join" not in output, output
    assert "--refresh" in output, output


def test_hints_repair_a_corrupt_alarm_that_blames_the_majority(harness, tmp_path):
    """The odd member is ahead, and etcd's alarm names a good one, as it does if the odd member is the leader."""
    # The new member has to receive a snapshot, because the log does not match the majority's data.
    cluster = harness.cluster(flags=("--snapshot-count=10", "--snapshot-catchup-entries=10"), stable=False)
    good, other, odd = cluster.members
    diverge(cluster, good, other)
    cluster.set_alarm(cluster.id_of(good), "CORRUPT")
    status, new = status_json(harness, cluster), cluster.new_member()
    hint = warning(status, Code.VOTERS_DIVERGED)["hint"]
    assert warning(status, Code.ALARM_ACTIVE)["hint"] == hint
    assert cluster.remove(odd.name).wait().json["hint"] == hint.replace("--force", "--force --json")
    assert cluster.replace(odd.name, new).wait().json["hint"] == hint

    snapshot, remove, disarm, join = re.findall(r"`(.*?)`", hint)
    shell = etcdctl_shell(tmp_path, endpoints=",".join(member.client_url for member in (good, other, odd)))
    assert f"={odd.advertised} " in snapshot
    subprocess.run(["sh", "-c", snapshot], env=shell, cwd=tmp_path, check=True, timeout=60)
    assert harness.run(*shlex.split(remove)[1:], timeout=90).code == 0
    assert "etcdctl alarm disarm" in warning(status_json(harness, cluster), Code.ALARM_ACTIVE)["hint"]
    subprocess.run(["sh", "-c", disarm], env=shell, check=True, timeout=60)
    assert shlex.split(join)[:3] == ["memberflow", "join", cluster.name]
    running = cluster.join(new)
    running.start_member()
    assert running.wait().code == 0
    eventually(lambda: list(states(harness, cluster).values()) == ["healthy"] * 3, "three healthy voters")
    assert cluster.accepts_writes()


class Forbidden(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_error(403)

    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def web_server_that_forbids_posts(port):
    with ThreadingHTTPServer(("127.0.0.1", port), Forbidden) as server:
        Thread(target=server.serve_forever).start()
        try:
            yield
        finally:
            server.shutdown()


def test_hint_restores_the_voters_that_a_403_at_the_learners_peer_url_has_stopped(harness):
    """Each leader in turn takes the 403 for its own removal. Afterwards, the same join finishes."""
    cluster = harness.cluster(fresh=True)
    cluster.single_use = True
    voters = list(cluster.members)
    with closing(cluster.client(cluster.leader())) as client:
        client.put("kept", "yes")
    new = cluster.new_member()

    def stopped_voters():
        return [voter for voter in voters if voter.process.exit_code() is not None]

    with web_server_that_forbids_posts(new.peer_port):
        join = cluster.join(new)
        eventually(lambda: len(stopped_voters()) == 2, "the loss of quorum")
        status = harness.run("status", cluster.name, "--json")
    assert status.json["reason_code"] == "ClusterUnreachable", status
    for text in ("`permanently removed`, keep their data", f"403 at the learner's peer URL {new.peer_url}", "NO_PROXY"):
        assert text in status.json["hint"], status

    for voter in stopped_voters():
        assert "permanently removed" in voter.process.log.read_text()
        cluster.revive(voter)
    join.start_member()
    result = join.wait()
    assert result.code == 0, result
    assert result.json["voters"] == sorted(member.name for member in cluster.members), result
    with closing(cluster.client(new)) as client:
        value, _ = client.get("kept")
    assert value == b"yes"
