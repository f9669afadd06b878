"""Which member a name means, on real etcd. tests/unit/test_member_names.py has the table of names."""

from __future__ import annotations

from functools import partial

from ansible_module import run_ansible_module

from memberflow.membership.reasons.failures import Failure
from support.harness.core import dead_follower, eventually, follower
from support.policies import LOOSE

MACHINE_ID = "3d8d9e5f7a2c41"
UNUSED_URL = "http://127.0.0.1:9"


def cluster_with(harness, *names):
    """Return a cluster that voters with these names have joined, and their IDs."""
    cluster = harness.cluster(fresh=True)
    cluster.single_use, cluster.policy = True, LOOSE
    return cluster, [join(cluster, name) for name in names]


def join(cluster, name):
    member = cluster.new_member(name)
    change = cluster.join(member)
    member.start(change.member_env())
    assert change.wait().code == 0
    return cluster.id_of(member)


def run(cluster, command, *args):
    return cluster.harness.run(command, cluster.name, *args, "--json")


def retire(cluster, name, timeout="60s"):
    """Return the exit code, and the reason code or the IDs of the members that were removed."""
    result = run(cluster, "retire", name, "--timeout", timeout)
    return result.code, result.json.get("reason_code", result.json["removed"])


def test_voter_that_is_named_after_its_machine_id_is_found(harness):
    cluster, [member_id] = cluster_with(harness, MACHINE_ID)
    assert run(cluster, "ok-to-stop", MACHINE_ID, "--min-uptime", "0s", "--timeout", "30s").code == 0
    for outcome in ("removed", "already-removed"):
        result = run(cluster, "remove", MACHINE_ID, "--ignore-missing")
        assert result.code == 0, result
        assert result.json["outcome"] == outcome, result
        assert member_id not in cluster.roles(), result


def test_other_spelling_of_a_host_name_is_ambiguous_for_every_command(harness, monkeypatch):
    cluster, [member_id] = cluster_with(harness, "m3.etcd.example")
    for name in ("M3.etcd.example", "etcd-1.etcd.example"):
        assert retire(cluster, name, "0s") == (5, Failure.AMBIGUOUS_MEMBER)
    replace = ("replace", "m3", "m4", "--peer-url", UNUSED_URL, "--ignore-missing")
    for code, command in (
        (5, ("retire", "m3", "--timeout", "0s")),
        (5, ("remove", "m3", "--ignore-missing")),
        (5, ("remove", "m3", "--ignore-missing", "--dry-run")),
        (5, replace),
        (5, (*replace, "--dry-run")),
        (2, ("ok-to-stop", "m3")),
    ):
        result = run(cluster, *command)
        assert result.code == code, result
        for text in (Failure.AMBIGUOUS_MEMBER, f"m3.etcd.example ({member_id})", "may be gone already"):
            assert text in result.stdout, result
    reported = run_ansible_module(harness, monkeypatch, cluster=cluster.name, name="m3", state="absent")
    assert Failure.AMBIGUOUS_MEMBER in reported
    assert retire(cluster, "m3.other.example") == (0, [])
    assert cluster.counts()[2] == 0


def test_ansible_does_not_report_a_host_as_absent_while_a_member_has_its_peer_url(harness, monkeypatch):
    cluster, [member_id] = cluster_with(harness, "m4")
    url = cluster.members[3].peer_url
    absent = partial(run_ansible_module, harness, monkeypatch, cluster=cluster.name, state="absent")
    for check_mode in (True, False):
        for spelling in (url, f"{url.replace('http:', 'https:')}/"):
            assert f"m4 ({member_id})" in absent(name="node4", peer_urls=[spelling], check_mode=check_mode)
        for peer_urls in ([], [UNUSED_URL]):
            reported = absent(name="node4", peer_urls=peer_urls, check_mode=check_mode, ends_with="exit_json")
            assert "changed=False" in reported
    assert member_id in cluster.roles()
    for check_mode, changed in ((True, True), (False, True), (False, False)):
        reported = absent(name=member_id, peer_urls=[url], check_mode=check_mode, ends_with="exit_json")
        assert f"changed={changed}" in reported
    assert member_id not in cluster.roles()


def test_address_and_k3s_node_name_are_ambiguous(harness):
    cluster, [member_id] = cluster_with(harness, "cp-3-535ce28c")
    for name in ("cp-3", "127.0.0.1"):
        for command in (("retire", name, "--timeout", "0s"), ("remove", name, "--ignore-missing")):
            result = run(cluster, *command)
            assert result.code == 5, result
            assert Failure.AMBIGUOUS_MEMBER in result.stdout, result
            assert member_id in result.stdout, result
    assert retire(cluster, "127.0.0.11") == retire(cluster, "cp-3-00000000") == (0, [])


def test_machine_is_not_retired_while_its_join_waits_without_the_lock(harness):
    """etcd adds no member while a voter is down, and the join has released the lock so that it can be replaced."""
    cluster = harness.cluster(fresh=True)
    dead_follower(cluster)
    join = cluster.join(cluster.new_member_on("127.0.0.14", "m4.etcd.example"))

    def has_released_lock():
        status = run(cluster, "status").json
        return [(change["stage"], change["lock"]) for change in status["changes"]] == [("add", "")]

    eventually(has_released_lock, "the join to wait without the lock")
    for name in ("m4", "127.0.0.14"):
        assert retire(cluster, name, "0s") == (5, Failure.BEING_JOINED)
    assert retire(cluster, "m5", "0s") == (0, [])
    assert join.command.is_running() is True


def test_rerun_succeeds_beside_a_successor_with_the_full_host_name(harness):
    cluster, _ = cluster_with(harness)
    old = follower(cluster)
    new = cluster.new_member(f"{old.name}.example")
    replace = ("replace", old.name, new.name, "--peer-url", new.peer_url)
    assert run(cluster, *replace, "--until", "added").code == 0
    new.start(run(cluster, "env", new.name).json)
    for _ in range(2):
        result = run(cluster, *replace)
        assert result.code == 0, result
        assert result.json["outcome"] == "replaced", result
    assert retire(cluster, old.name) == (0, [])
    result = run(cluster, "remove", old.name, "--ignore-missing")
    assert result.code == 0, result
    assert result.json["outcome"] == "already-removed", result
    assert retire(cluster, old.name.upper(), "0s") == (5, Failure.AMBIGUOUS_MEMBER)
    assert cluster.roles()[cluster.id_of(new)] == "voter"


def test_retirement_and_its_rerun_spare_the_members_that_resemble_the_name(harness):
    cluster, [twin_id] = cluster_with(harness, "ETCD-1")
    victim_id = cluster.id_of(cluster.members[1])
    impostor_id = join(cluster, victim_id)
    for name, member_id in (("ETCD-1", twin_id), (victim_id, victim_id)):
        assert retire(cluster, name) == (0, [member_id])
        assert retire(cluster, name) == (0, [])
    assert len(cluster.roles()) == 3
    assert impostor_id in cluster.roles()


def test_machine_is_not_retired_while_it_is_joining_under_its_full_host_name(harness):
    """etcd lists no name for a member that has not started."""
    cluster = harness.cluster()
    cluster.join(cluster.new_member("m3.etcd.example")).member_env()
    assert retire(cluster, "m3", "0s") == (5, Failure.BEING_JOINED)
    assert retire(cluster, "m4", "0s") == (0, [])
    queued = cluster.workflow_id(cluster.join(cluster.new_member("m4.etcd.example")).new)
    eventually(lambda: queued in harness.executions.running(cluster.name), "visibility to list the queued join")
    assert retire(cluster, "m4", "0s") == (5, Failure.BEING_JOINED)
