"""`memberflow ok-to-stop` on real clusters, and the procedures of docs/maintenance.md that depend on it."""

from __future__ import annotations

import re
import shlex
import socket
import subprocess
from datetime import UTC, datetime, timedelta

import trustme

from memberflow.etcd.client import EtcdClient
from memberflow.local.processes import free_port
from memberflow.membership.etcd import ConnectionConfig
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.failures import Failure
from support.checks.write_load import WriteLoad
from support.faults.crashes import restart_worker
from support.harness.core import eventually, follower
from support.harness.etcd_tools import tool
from support.harness.relay import Fault
from support.repository import ROOT

PAGE = (ROOT / "docs" / "maintenance.md").read_text()
# The two commands of "Change the peer URLs".
GATE, MEMBER_UPDATE = re.findall(r"^   ```sh\n   (.+)\n", PAGE, re.MULTILINE)
# The members of these clusters have only just started.
ANY_UPTIME = ("--min-uptime", "0s")


def ask(cluster, *args):
    """Return the exit code and the reason code."""
    result = cluster.harness.run("ok-to-stop", cluster.name, *args, *ANY_UPTIME, "--json")
    assert result.json["ok"] == (result.code == 0), result
    assert result.json["ok"] or result.json["hint"], result
    return result.code, result.json.get("reason_code")


def stop_when_allowed(cluster, member):
    result = cluster.harness.run(*GATE.replace("prod etcd-1", f"{cluster.name} {member.name}").split()[1:], *ANY_UPTIME)
    assert result.code == 0, result
    assert result.stdout == f"OK to stop {member.name}: {cluster.name} keeps its quorum.\n", result
    member.stop()


def etcdctl(command, through):
    arguments = [tool("etcdctl"), f"--endpoints={through.client_url}", *shlex.split(command)[1:]]
    subprocess.run(arguments, check=True, timeout=30)


def test_client_port_that_has_moved_to_https_is_reported_as_a_tls_failure(harness, tmp_path):
    cluster = harness.cluster(fresh=True, stable=False)
    cluster.single_use = True
    leader = cluster.leader()
    moved = follower(cluster)
    pem = tmp_path / "server.pem"
    trustme.CA().issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
    moved.stop()
    moved.scheme = "https"
    moved.advertised = ""
    moved.flags = (f"--cert-file={pem}", f"--key-file={pem}")
    moved.start()

    def refusal_with_new_url():
        refusal = harness.run("ok-to-stop", cluster.name, leader.name, *ANY_UPTIME, "--json").json
        is_settled = moved.client_url in refusal["error"] and "unknown whether" not in refusal["error"]
        return is_settled and refusal

    refusal = eventually(refusal_with_new_url, "the member to publish its https URL")
    assert f"{moved.name} is up according to the leader, but TLS or authentication with it fails" in refusal["error"]
    assert "uses TLS, but this cluster has http endpoints and no ca" in refusal["error"]
    assert refusal["hint"] == f"make the TLS and auth settings of {moved.name} and of the clusters file match"


def test_only_the_dead_voter_may_be_stopped_until_it_is_back(harness):
    cluster = harness.cluster(fresh=True, stable=False)
    leader, dead = cluster.leader(), follower(cluster)
    assert ask(cluster, leader.name, "--timeout", "30s") == (0, None)
    assert ask(cluster, leader.name, dead.name, "--timeout", "1h") == (5, Failure.QUORUM_AT_RISK)
    assert ask(cluster, "etcd-7", "--timeout", "1h") == (2, Failure.MEMBER_NOT_FOUND)
    dead.kill()
    assert ask(cluster, dead.name) == (0, None)
    assert ask(cluster, leader.name, "--timeout", "3s") == (5, Code.VOTER_DOWN)
    waiting = harness.command("ok-to-stop", cluster.name, leader.name, *ANY_UPTIME, "--timeout", "1m")
    eventually(lambda: f"{dead.name} is down" in waiting.stderr_so_far(), "the command to report its wait")
    leader.kill()
    eventually(lambda: "ClusterUnreachable" in waiting.stderr_so_far(), "the command to report the loss of quorum")
    assert ask(cluster, dead.name) == (1, "ClusterUnreachable")
    leader.start()
    cluster.revive(dead)
    assert waiting.wait().code == 0


def test_missing_evidence_means_no(harness):
    cluster = harness.cluster()
    leader = cluster.leader()
    cluster.inject(Fault("GET /metrics", "refuse", times=None))
    assert ask(cluster, leader.name, "--timeout", "1h") == (5, Code.PEER_CONNECTIVITY_UNKNOWN)
    assert ask(cluster, leader.name, "--assume-connected") == (0, None)
    cluster.clear_faults()
    cluster.hide(follower(cluster))
    assert ask(cluster, leader.name, "--assume-connected") == (5, Code.VOTER_UNREACHABLE)


def test_open_change_means_no_and_a_terminated_lock_only_for_its_grace_period(harness):
    cluster = harness.cluster(fresh=True)
    join = cluster.join(cluster.new_member())
    join.member_env()
    assert ask(cluster, "etcd-1") == (5, Code.AWAITING_OTHER_CHANGE)
    harness.terminate(cluster.lock_id)
    assert ask(cluster, "etcd-1") == (5, Code.AWAITING_OTHER_CHANGE)
    harness.terminate(cluster.workflow_id(join.new))
    assert ask(cluster, "etcd-1") == (5, Code.LOCK_GRACE_PERIOD)
    assert ask(cluster, "etcd-1", "--timeout", "45s") == (0, None)


def test_rollout_to_new_addresses_is_stopped_before_the_third_member(harness):
    """The first two come back without `member update`, and look healthy. The hint's commands let the rollout finish."""
    cluster = harness.cluster(fresh=True, stable=False)
    cluster.single_use = True
    *moved, last = cluster.members
    by_id = {cluster.id_of(member): member for member in moved}
    for member in moved:
        stop_when_allowed(cluster, member)
        member.peer_port = free_port()
        cluster.revive(member)

    def refusal():
        result = harness.run("ok-to-stop", cluster.name, last.name, *ANY_UPTIME, "--json")
        assert result.code != 0, result
        commands = re.findall(r"`(etcdctl member update (\w+) \S+)`", result.json["hint"])
        return result.json["reason_code"] == Code.PEERS_DISCONNECTED and len(commands) == 2 and commands

    for command, member_id in eventually(refusal, "a hint for each moved member"):
        etcdctl(command.replace("URL", by_id[member_id].peer_url), through=last)
    stop_when_allowed(cluster, last)
    assert cluster.accepts_writes()


def test_peer_urls_move_from_http_to_https(harness, tmp_path):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(tmp_path / "peer.pem")
    files = {"cert-file": "peer.pem", "key-file": "peer.pem", "trusted-ca-file": "ca.pem"}
    tls_flags = (*(f"--peer-{flag}={tmp_path / file}" for flag, file in files.items()), "--peer-client-cert-auth")
    cluster = harness.cluster(fresh=True, stable=False)
    cluster.single_use = True
    members = list(cluster.members)
    join = ("join", cluster.name, "etcd-4", "--peer-url", f"https://127.0.0.1:{free_port()}", "--dry-run")
    assert "From http to https" in harness.run(*join).stdout
    with WriteLoad(cluster) as load:
        for member in members:
            stop_when_allowed(cluster, member)
            member.flags = tls_flags
            member.start()
        for number, member in enumerate(members):
            member_id, member.peer = cluster.id_of(member), f"https://127.0.0.1:{member.peer_port}"
            stop_when_allowed(cluster, member)
            command = MEMBER_UPDATE.replace("c0c22f74673f6ad", member_id).replace("https://10.0.0.11:2380", member.peer)
            etcdctl(command, through=members[number - 1])
            member.flags += (f"--listen-peer-urls={member.peer}", f"--initial-advertise-peer-urls={member.peer}")
            member.start()
        assert ask(cluster, members[0].name, "--timeout", "30s") == (0, None)
    load.check()
    assert {url for entry in cluster.member_list() for url in entry.peerURLs} == {m.peer for m in members}
    assert harness.run(*join).code == 0


def test_member_with_force_new_cluster_may_be_stopped_only_on_the_operators_word(harness):
    cluster = harness.cluster(1, stable=False)
    cluster.single_use = True
    [survivor] = cluster.members
    survivor.kill()
    survivor.flags = ("--force-new-cluster",)
    cluster.revive(survivor)
    for _ in range(2):
        join = cluster.join(cluster.new_member())
        join.start_member()
        assert join.wait().code == 0
    assert ask(cluster, survivor.name, "--timeout", "1h") == (5, Code.FORCE_NEW_CLUSTER)
    assert ask(cluster, survivor.name, "--assume-flag-removed", "--timeout", "30s") == (0, None)
    other = harness.run("ok-to-stop", cluster.name, join.new.name, *ANY_UPTIME, "--json")
    assert other.code == 0, other
    assert Code.FORCE_NEW_CLUSTER in [w["code"] for w in other.json["warnings"]], other


def test_voter_in_a_crash_loop_never_counts(harness):
    cluster = harness.cluster(fresh=True, stable=False)
    leader, crashing = cluster.leader(), follower(cluster)
    crashing.kill()
    cluster.revive(crashing)
    assert ask(cluster, leader.name, "--timeout", "20s") == (0, None)
    result = harness.run("ok-to-stop", cluster.name, leader.name, "--json")
    assert result.code == 5, result
    assert result.json.get("reason_code") == Code.VOTER_RECENTLY_STARTED, result
    assert crashing.name in result.json["error"]
    assert harness.run("ok-to-stop", cluster.name, leader.name, "--min-uptime", "5s", "--timeout", "30s").code == 0


def test_gates_suggest_timeout_only_if_it_was_not_given(harness):
    cluster = harness.cluster(stable=False)
    for gate in (("ok-to-stop", cluster.name, "etcd-1"), ("status", cluster.name, "--check")):
        for timeout in ((), ("--timeout", "5s")):
            result = harness.run(*gate, "--min-uptime", "24h", *timeout)
            assert result.code == 5, result
            assert Code.VOTER_RECENTLY_STARTED in result.stderr, result
            assert ("--timeout" in result.stderr) == (not timeout), result
            assert "check its log" in result.stderr, result


def test_unreadable_peer_certificate_is_a_warning_and_an_expired_one_a_refusal(harness, tmp_path):
    authority, certificate = trustme.CA(), tmp_path / "peer.pem"
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    expired = authority.issue_cert("127.0.0.1", not_after=datetime.now(UTC) - timedelta(days=1))
    expired.private_key_and_cert_chain_pem.write_to_path(certificate)
    cluster = harness.cluster(fresh=True, stable=False)
    cluster.single_use = True
    member, leader = follower(cluster), cluster.leader()
    # The member keeps its http URL for raft, and serves the certificate at a second one.
    urls = f"{member.peer_url},https://127.0.0.1:{free_port()}"
    etcdctl(f"etcdctl member update {cluster.id_of(member)} --peer-urls={urls}", through=leader)
    # So far the worker cannot connect to that port, as if a firewall were in the way.
    result = harness.run("ok-to-stop", cluster.name, leader.name, *ANY_UPTIME, "--timeout", "30s", "--json")
    unread = [w["message"] for w in result.json["warnings"] if w["code"] == Code.PEER_CERTIFICATE_UNREADABLE]
    assert result.code == 0, result
    assert [member.name in message for message in unread] == [True], result
    assert Code.PEER_CERTIFICATE_UNREADABLE not in harness.run("status", cluster.name, "--json").stdout
    member.kill()
    member.flags = (f"--listen-peer-urls={urls}", f"--peer-cert-file={certificate}", f"--peer-key-file={certificate}")
    cluster.revive(member)
    assert ask(cluster, leader.name, "--timeout", "1h") == (5, Code.PEER_CERTIFICATE_EXPIRED)
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(certificate)
    assert ask(cluster, leader.name, "--timeout", "30s") == (0, None)


def test_certificates_are_checked_although_several_endpoints_are_unresponsive(harness):
    """Trying them in turn takes longer than the heartbeat timeout of the activity."""
    cluster = harness.cluster(fresh=True, stable=False)
    cluster.single_use = True
    servers = [socket.create_server(("127.0.0.1", 0)) for _ in range(9)]
    cluster.cleanups += [server.close for server in servers]
    cluster.endpoints_override = [*(f"http://127.0.0.1:{s.getsockname()[1]}" for s in servers), *cluster.endpoints()]
    harness.write_clusters_file()
    # The workflow of `doctor` checks them first, while the worker does not know yet which endpoints are unresponsive.
    workflow_id = f"memberflow:ask:ListClusters:{cluster.name}"
    options = ("--type", "ListClusters", "--task-queue", "memberflow", "--workflow-id", workflow_id)
    harness.temporal("workflow", "execute", *options)
    history = harness.executions.history(workflow_id)
    started = filter(None, (event.get("activityTaskStartedEventAttributes") for event in history))
    assert {activity["attempt"] for activity in started} == {1}, history


def test_cluster_without_tls_gets_no_warning_about_peer_certificates(harness):
    """The only endpoint is gone, so only the status check finds the voters, through the record of a past change."""
    cluster = harness.cluster(fresh=True)
    cluster.single_use = True
    join = cluster.join(cluster.new_member())
    join.start_member()
    assert join.wait().code == 0
    cluster.endpoints_override = [f"http://127.0.0.1:{free_port()}"]
    harness.write_clusters_file()
    for command in (("ok-to-stop", cluster.name, join.new.name, *ANY_UPTIME), ("doctor",)):
        restart_worker(harness)  # so that it forgets the voters
        output = harness.run(*command, "--json").stdout
        assert cluster.endpoints_override[0] in output
        assert Code.PEER_CERTIFICATE_UNREADABLE not in output


def test_yes_warns_if_no_endpoint_lists_the_members_whose_certificates_are_to_be_read():
    """The status check may still succeed, through the voters that a past change has recorded."""
    etcd = EtcdClient(ConnectionConfig((f"http://127.0.0.1:{free_port()}",)))
    assert [warning.code for warning in etcd.expiring_certificates()] == [Code.PEER_CERTIFICATE_UNREADABLE]
