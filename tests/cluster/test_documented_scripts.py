"""Runs the restart loops and the Python example of the documentation."""

from __future__ import annotations

import re
import subprocess
import sys
import time

from memberflow.etcd.stubs import rpc_pb2
from memberflow.membership.reasons.codes import Code
from support.env_files import read_env_file
from support.harness.core import eventually, follower
from support.harness.relay import Fault
from support.repository import ROOT

DOCS = ROOT / "docs"
# Each program sends its command line to the test, and exits with the code that the test replies.
STUBS = "".join(
    f'{name}() {{ echo {name} "$@"; read -r code; return "$code"; }}\n' for name in ("memberflow", "ssh", "kubectl")
)


def code_block(page, language, containing):
    blocks = re.findall(rf"^```{language}\n(.*?)^```", (DOCS / page).read_text(), re.MULTILINE | re.DOTALL)
    [block] = [block for block in blocks if containing in block]
    return block


def run_restart_loop(page, cluster, lost=None):
    """
    Run a page's loop, in which the member `lost` never returns. Return its exit code and the members that it stopped.

    Only the waits are shortened, and the hosts become the cluster's members in the order of the loop.
    """
    script = code_block(page, "sh", "|| exit 1")
    members = dict(zip(re.search(r" in (.*); do", script)[1].split(), cluster.members, strict=True))
    stopped = []

    def respond(words):
        if "memberflow" in words:
            names = {host: member.name for host, member in members.items()}
            names |= {"prod": cluster.name, "10m": "1s" if lost in stopped else "60s"}
            arguments = [names.get(word, word) for word in words[words.index("memberflow") + 1 :]]
            arguments += ["--min-uptime=0s"]
            return cluster.harness.run(*arguments, timeout=120).code
        [member] = [members[word] for word in words if word in members]
        if {"stop", "delete"} & {*words}:
            member.stop()
            stopped.append(member)
        if {"reboot", "delete"} & {*words} and member is not lost:
            member.start()
        return 0

    with subprocess.Popen(["sh", "-c", STUBS + script], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as sh:
        for line in sh.stdout:
            print(respond(line.split()), file=sh.stdin, flush=True)
    return sh.returncode, stopped


def test_restart_loops_fail_unless_every_host_returns(harness):
    cluster = harness.cluster(fresh=True, stable=False)
    cluster.single_use = True
    first, _, last = members = cluster.members
    for page in ("maintenance.md", "kubernetes.md"):
        assert run_restart_loop(page, cluster, lost=first) == (1, [first])
        first.start()
        assert run_restart_loop(page, cluster, lost=last) == (5, members)
        last.start()
    assert run_restart_loop("maintenance.md", cluster) == (0, members)


def test_status_check_fails_while_a_voter_keeps_crashing(harness):
    """The voter is healthy between its crashes, and the check polls often enough to see that."""
    cluster = harness.cluster(fresh=True, stable=False)
    crashing = follower(cluster)
    check = harness.command("status", cluster.name, "--check", "--timeout", "45s", "--json")
    while check.is_running():
        crashing.kill()
        cluster.revive(crashing)
        crash_at = time.monotonic() + 12
        eventually(lambda at=crash_at: time.monotonic() > at or not check.is_running(), "the next crash")
    result = check.wait()
    assert result.code == 5, result
    assert f"not healthy: {crashing.name} started less than 30s ago" in " ".join(result.stderr.split()), result
    result = harness.run("status", cluster.name, "--check", "--min-uptime", "3s", "--timeout", "30s")
    assert result.code == 0, result
    assert harness.run("status", cluster.name, "--min-uptime", "3s").code == 2


def test_status_check_only_warns_about_an_unknown_uptime(harness):
    cluster = harness.cluster()
    cluster.inject(Fault("GET /metrics", "refuse", times=None))
    result = harness.run("status", cluster.name, "--check", "--assume-connected", "--json")
    assert result.code == 0, result
    assert Code.UPTIME_UNKNOWN in [w["code"] for w in result.json["warnings"]], result


def test_status_check_writes_no_key_and_fails_on_an_alarm_or_without_quorum(harness):
    cluster = harness.cluster(2, fresh=True, stable=False)
    cluster.single_use, cluster.policy = True, {"min_voters": 2}
    harness.write_clusters_file()
    first, second = cluster.members

    def check(*args):
        result = harness.run("status", cluster.name, "--check", "--min-uptime=0s", "--json", *args)
        assert result.json["ok"] == (result.code == 0), result
        return result.code, result.json.get("reason_code")

    def revision():
        return cluster.client(first).maintenancestub.Status(rpc_pb2.StatusRequest(), 5).header.revision

    before = revision()
    assert check("--timeout", "30s") == (0, None)
    assert revision() == before
    cluster.set_alarm(cluster.id_of(first), "NOSPACE")
    assert check() == (5, Code.ALARM_ACTIVE)
    second.kill()
    assert check() == (5, "ClusterUnreachable")
    assert harness.run("status", "nowhere", "--check", "--timeout", "1h").code == 2


def test_python_example_reports_a_join_a_refusal_and_a_termination(harness, tmp_path):
    cluster = harness.cluster()
    new, queued, env_file = cluster.new_member(), cluster.new_member(), tmp_path / "join.env"
    example = code_block("provisioning.md", "python", "JoinMember").replace('"prod"', repr(cluster.name))

    def start(name, peer_url):
        script = example.replace("etcd-4", name).replace("https://10.0.0.14:2380", peer_url)
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        process = subprocess.Popen([sys.executable, "-c", script], cwd=tmp_path, env=harness.env, text=True, **pipes)
        cluster.cleanups.append(process.kill)
        return process

    def finish(process):
        return process.communicate(timeout=60)[0].strip(), process.returncode

    output, code = finish(start("etcd-77", cluster.members[0].peer_url))
    assert code == 1, output
    assert "did not succeed: PeerURLConflict" in output, output
    assert not env_file.exists(), output
    joining = start(new.name, new.peer_url)
    assert "Enable and start etcd" in joining.stdout.readline()
    terminated = start(queued.name, queued.peer_url)
    eventually(lambda: Code.QUEUED in harness.wait_codes(cluster.workflow_id(queued)), "the second join to queue")
    harness.terminate(cluster.workflow_id(queued))
    output, code = finish(terminated)
    assert code == 1, output
    assert output.startswith("The join did not succeed"), output
    new.start(read_env_file(env_file))
    assert finish(joining) == ("promoted", 0)
