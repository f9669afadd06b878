"""A name means one cluster: no command takes another cluster for the one that `setup` or past changes have seen."""

from __future__ import annotations

import json
import re
import tomllib

import grpc
import pytest
from machine import Machine
from rejecting_proxy import rejecting_proxy

from memberflow.local.processes import free_port
from memberflow.membership.reasons.codes import Code
from support.harness.relay import Relay

GATES = (("ok-to-stop", "prod", "etcd-1", "--min-uptime", "0s"), ("status", "prod", "--check", "--min-uptime", "0s"))
JOIN = ("join", "prod", "etcd-9", "--peer-url", "http://127.0.0.1:9")


class Site:
    """Two clusters with the same member names, and an address that leads to the first until it is reused."""

    def __init__(self, harness) -> None:
        self.own, self.other = harness.cluster(fresh=True, stable=False), harness.cluster(fresh=True, stable=False)
        self.own.single_use = self.other.single_use = True
        self.own_id, self.other_id = (
            harness.run("status", cluster.name, "--json").json["status"]["cluster_id"]
            for cluster in (self.own, self.other)
        )
        self.relay = Relay(free_port(), self.own.members[0].client_port)
        self.relay.start()
        self.address = f"http://127.0.0.1:{self.relay.port}"
        self.machine = Machine(harness)
        self.machine.write_clusters_file(f'endpoints = ["{self.address}"]')
        self.file, self.run = self.machine.state / "clusters.toml", self.machine.run

    def entry(self) -> dict:
        return tomllib.loads(self.file.read_text())["clusters"]["prod"]

    def record_a_change(self) -> None:
        voter = self.own.members[0]
        assert self.run("join", "prod", voter.name, "--peer-url", voter.peer_url).code == 0

    def reuse_address(self) -> None:
        """Give the address to the other cluster, and stop the dev server, whose worker knows the voters."""
        self.relay.stop()
        self.relay = Relay(self.relay.port, self.other.members[0].client_port)
        self.relay.start()
        assert self.run("down").code == 0

    def assert_wrong_cluster(self, code: int, *command: str) -> None:
        """Assert that the command exits with this code, and gives both explanations and the line for a restore."""
        result = self.run(*command)
        output = " ".join((result.stdout + result.stderr).split())
        assert result.code == code, result
        assert "Next:" in output, result
        for text in ("outdated endpoint", "restored", str(self.file), f'cluster_id = "{self.other_id}"'):
            assert text in output, result
        assert "WrongCluster" in self.run(*command, "--json").stdout, command


@pytest.fixture
def site(harness):
    site = Site(harness)
    yield site
    site.machine.destroy()
    site.relay.stop()


def test_entry_from_setup_protects_a_cluster_without_past_changes(site):
    site.file.unlink()
    result = site.run("setup", "prod", "--endpoints", site.address)
    assert result.code == 0, result
    assert site.entry().get("cluster_id") == site.own_id, result
    assert site.own_id in result.stdout, result
    assert "another clusters file" not in result.stderr, result
    entry = re.sub(r"endpoints = .*", f'endpoints = ["{site.address}"]', site.file.read_text())
    site.file.write_text(entry := f'[clusters.gone]\nendpoints = ["http://127.0.0.1:9"]\n{entry}')
    site.reuse_address()
    for command in (("status", "prod"), ("doctor",), ("setup", "prod", "--refresh")):
        site.assert_wrong_cluster(1, *command)
    for command in (*GATES, JOIN, (*JOIN, "--dry-run")):
        site.assert_wrong_cluster(5, *command)
    rows = [re.split(" {2,}", row)[:2] for row in site.run("status").stdout.splitlines()[1:3]]
    assert rows == [["prod", "wrong cluster"], ["gone", "unknown"]]
    assert site.file.read_text() == entry
    assert len(site.other.roles()) == 3


def test_past_changes_protect_an_entry_without_cluster_id(site):
    site.record_a_change()
    site.own.members[1].kill()
    site.reuse_address()
    for command in (*GATES, (*GATES[0], "--timeout", "10m"), ("remove", "prod", "etcd-1", "--dry-run")):
        site.assert_wrong_cluster(5, *command)
    for command in (("doctor",), ("setup", "prod", "--refresh")):
        site.assert_wrong_cluster(1, *command)
    site.assert_wrong_cluster(0, "status", "prod")
    endpoints = site.run("status", "prod", "-o", "endpoints")
    assert endpoints.code == 1, endpoints
    assert endpoints.stdout == "", endpoints
    [listed] = site.run("status", "--json").json["clusters"]
    assert listed["health"] is None
    assert listed["problem"]["code"] == "WrongCluster"
    assert site.entry() == {"endpoints": [site.address]}

    # A new entry for a rebuilt cluster is kept, so that the line in the hint can be added to it.
    site.file.unlink()
    result = site.run("setup", "prod", "--endpoints", site.address)
    assert result.code == 1, result
    assert site.entry() == {"endpoints": [site.address]}, result
    site.file.write_text(site.file.read_text() + result.stderr.splitlines()[-1])
    assert site.run("setup", "prod", "--refresh").code == 0
    # The past changes no longer count, even when the rebuilt cluster is down.
    for member in site.other.members:
        member.kill()
    assert site.run("status", "prod", "--json").json["reason_code"] == "ClusterUnreachable"


def test_past_changes_lead_back_to_the_cluster_only_if_the_endpoints_are_unreachable(site):
    """After a migration, the operator has edited `endpoints` but not `cluster_id`, and the old cluster still runs."""
    site.record_a_change()
    entry = f'[clusters.prod]\nendpoints = ["{{}}"]\ncluster_id = "{site.own_id}"\n'
    site.file.write_text(migrated := entry.format(site.other.members[0].client_url))
    for command in (GATES[0], JOIN):
        site.assert_wrong_cluster(5, *command)
    site.assert_wrong_cluster(1, "setup", "prod", "--refresh")
    assert site.file.read_text() == migrated
    retirement = site.run("retire", "prod", "etcd-1", "--timeout", "10s")
    assert retirement.code == 1, retirement
    assert "Waiting:" in retirement.stderr
    assert f'cluster_id = "{site.other_id}"' in retirement.stderr

    site.file.write_text(entry.format(f"http://127.0.0.1:{free_port()}"))
    assert site.run("setup", "prod", "--refresh").code == 0
    assert set(site.entry()["endpoints"]) == set(site.own.endpoints())


def test_setup_prints_the_line_for_a_worker_that_reads_another_file(harness, tmp_path):
    cluster, file = harness.cluster(), tmp_path / "clusters.toml"
    env = {**harness.env, "MEMBERFLOW_CLUSTERS": str(file)}
    line = f"cluster_id = {json.dumps(harness.run('status', cluster.name, '--json').json['status']['cluster_id'])}"
    for options in (("--endpoints", cluster.endpoints()[0]), ("--refresh",)):
        result = harness.run("setup", cluster.name, *options, env=env)
        assert result.code == 0, result
        assert result.stderr.splitlines()[-1:] == [f"  {line}"], result


def test_setup_records_no_id_while_past_changes_cannot_be_listed(harness):
    """That ID might contradict them, and would take precedence from then on."""
    cluster = harness.cluster()
    before = harness.clusters_file.read_text()
    with rejecting_proxy(harness.server.address, ListWorkflowExecutions=grpc.StatusCode.UNAVAILABLE) as (address, _):
        env = {**harness.env, "TEMPORAL_ADDRESS": address, "MEMBERFLOW_CLUSTERS": str(harness.clusters_file)}
        result = harness.run("setup", cluster.name, "--refresh", env=env)
    assert result.code == 3, result
    assert harness.clusters_file.read_text() == before, result


def doctor_warnings(machine: Machine, code: Code) -> list[dict]:
    return [check for check in machine.run("doctor", "--json").json["checks"] if check["code"] == code]


@pytest.fixture
def machine(harness):
    machine = Machine(harness)
    machine.file = machine.state / "clusters.toml"
    machine.env["MEMBERFLOW_CLUSTERS"] = str(machine.file)
    yield machine
    machine.destroy()


def test_repeated_setup_completes_an_entry_that_could_not_be_verified(harness, machine):
    cluster = harness.cluster()
    cluster_id = harness.run("status", cluster.name, "--json").json["status"]["cluster_id"]
    setup = ("setup", "prod", "--endpoints", cluster.endpoints()[0])
    unverified = machine.run(*setup, TEMPORAL_ADDRESS=f"127.0.0.1:{free_port()}")
    assert "could not verify it" in unverified.stderr, unverified
    [warning] = doctor_warnings(machine, Code.CLUSTER_ID_MISSING)
    assert warning["level"] == "warn"
    assert "`memberflow setup prod`" in warning["hint"]

    repeated = machine.run(*setup)
    assert repeated.code == 0, repeated
    entry = tomllib.loads(machine.file.read_text())["clusters"]["prod"]
    assert entry.get("cluster_id") == cluster_id
    assert set(entry["endpoints"]) == set(cluster.endpoints())
    assert doctor_warnings(machine, Code.CLUSTER_ID_MISSING) == []


def test_setup_and_doctor_warn_about_a_repeated_cluster_id(harness, machine):
    """The first cluster is down, so only its entry shows the ID."""
    cluster = harness.cluster()
    cluster_id = harness.run("status", cluster.name, "--json").json["status"]["cluster_id"]
    machine.file.write_text(f'[clusters.prod]\nendpoints = ["http://127.0.0.1:9"]\ncluster_id = "{cluster_id}"\n')
    result = machine.run("setup", "staging", "--endpoints", cluster.endpoints()[0])
    assert result.code == 0, result
    warning = " ".join(result.stderr.split())
    assert f"clusters prod and staging have the same cluster ID ({cluster_id})" in warning
    assert "task_queue" in warning
    assert len(doctor_warnings(machine, Code.CLUSTER_ID_REPEATED)) == 2
    machine.file.write_text(f'{machine.file.read_text()}task_queue = "staging"\n')
    assert doctor_warnings(machine, Code.CLUSTER_ID_REPEATED) == []
