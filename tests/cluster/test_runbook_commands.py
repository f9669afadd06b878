"""The runbook's fixes for etcd's error messages and for a loss of quorum work on a cluster that has the problem."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
import subprocess
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import pytest

from memberflow.local.etcd_cluster import LocalMember
from memberflow.local.processes import ChildProcess
from support.faults.join_faults import add_manually
from support.harness.auth import PASSWORD, credentials, enable_auth
from support.harness.core import Cluster, CommandResult, assert_exits_cleanly, eventually, follower
from support.harness.etcd_tools import etcdctl_shell
from support.repository import ROOT

PAGE = (ROOT / "docs" / "runbook.md").read_text()
(SECTION,) = re.findall(r"^## Error messages from etcd and kubeadm\n(.*?)^## ", PAGE, re.MULTILINE | re.DOTALL)
COMMANDS = {command for row in SECTION.splitlines() for command in re.findall(r"`memberflow (\w+ prod[^`]*)`", row)}


@dataclass
class Scenario:
    """A cluster with a problem, and the affected member."""

    cluster: Cluster
    member: LocalMember
    member_id: str = ""

    def run(self, command: str) -> CommandResult:
        """Run a runbook command for this member. If the command adds it, also start it with its member env."""
        values = {
            "prod": self.cluster.name,
            "NAME": self.member.name,
            "ID": self.member_id,
            "URL": self.member.peer_url,
            "join.env": f"{self.member.directory}.env",
        }
        running = self.cluster.harness.command(*(values.get(word, word) for word in command.split()), "--json")
        if "URL" in command:
            self.member.start(self.member_env().json)
        return running.wait()

    def member_env(self, *options: str) -> CommandResult:
        args = ("env", self.cluster.name, self.member.name, *(options or ("--json",)))
        run = self.cluster.harness.run
        return eventually(lambda: result if (result := run(*args)).code == 0 else None, "the member env")


class FakeSystemctl:
    """A `systemctl` script that controls one etcd member as if it were a unit, and a `journalctl` for its log."""

    def __init__(self, member: LocalMember, directory: Path) -> None:
        self._pid, environment, log = directory / "pid", directory / "environment", directory / "log"
        assert member.process
        self._pid.write_text(str(member.process.pid))
        environment.touch()
        health_check = f"curl --silent --fail --max-time 1 {member.client_url}/health"
        program = directory / "systemctl"
        program.write_text(
            f"""#!/bin/sh
            case $1 in
            set-environment) echo "$2" >{environment};;
            unset-environment) : >{environment};;
            stop)
              kill "$(cat {self._pid})"
              while grep -qs '^State:.[RSD]' "/proc/$(cat {self._pid})/status"; do sleep 0.1; done;;
            show) cat {self._pid};;
            restart)
              "$0" stop
              env ETCD_NAME={member.name} $(cat {environment}) setsid {shlex.join(member.command)} >{log} 2>&1 &
              echo $! >{self._pid}
              until {health_check} >&2; do sleep 0.1; done;;
            esac
            """
        )
        program.chmod(0o755)
        journalctl = directory / "journalctl"
        journalctl.write_text(f'#!/bin/sh\ntest "$1" = "_SYSTEMD_INVOCATION_ID=$(cat {self._pid})" && cat {log}\n')
        journalctl.chmod(0o755)

    def kill(self) -> None:
        os.kill(int(self._pid.read_text()), signal.SIGKILL)


def unstarted_learner(cluster: Cluster) -> Scenario:
    """Add a learner manually, and do not start it."""
    new = cluster.new_member()
    add_manually()(cluster, new)
    return Scenario(cluster, new, cluster.id_of(new))


def abandoned_learner(cluster: Cluster) -> Scenario:
    """Add a learner manually and start it, but do not promote it."""
    scenario = unstarted_learner(cluster)
    initial_cluster = ",".join(f"{member.name}={member.peer_url}" for member in cluster.members)
    scenario.member.start({"ETCD_INITIAL_CLUSTER": initial_cluster, "ETCD_INITIAL_CLUSTER_STATE": "existing"})
    scenario.member.wait_until_serving()
    return scenario


def removed_member(cluster: Cluster) -> Scenario:
    """Remove a member manually, and delete its data."""
    scenario = abandoned_learner(cluster)
    with closing(cluster.client(cluster.leader())) as client:
        client.remove_member(int(scenario.member_id, 16))
    assert_exits_cleanly(scenario.member)
    shutil.rmtree(scenario.member.directory)
    return scenario


def voter_without_data(cluster: Cluster) -> Scenario:
    """Kill a voter, and delete its data."""
    cluster.single_use = True
    voter = follower(cluster)
    scenario = Scenario(cluster, voter, cluster.id_of(voter))
    voter.kill()
    shutil.rmtree(voter.directory)
    return scenario


def unstarted_voter(cluster: Cluster) -> Scenario:
    """Add a voter manually, and do not start it."""
    new = cluster.new_member()
    with closing(cluster.client(cluster.leader())) as client:
        client.add_member([new.peer_url])
    return Scenario(cluster, new, cluster.id_of(new))


def join_awaiting_start(cluster: Cluster) -> Scenario:
    new = cluster.new_member()
    assert cluster.harness.run("join", cluster.name, new.name, "--peer-url", new.peer_url, "--until", "added").code == 0
    return Scenario(cluster, new)


SCENARIOS: dict[str, tuple[Callable[[Cluster], Scenario], str]] = {
    "join prod NAME": (abandoned_learner, "promoted"),
    "join prod NAME --peer-url URL --env-file join.env": (removed_member, "promoted"),
    "remove prod ID": (unstarted_learner, "removed"),
    "remove prod ID --ignore-missing": (removed_member, "already-removed"),
    "replace prod ID NAME --peer-url URL": (voter_without_data, "replaced"),
}


@pytest.mark.parametrize(("command", "set_up", "outcome"), [(command, *row) for command, row in SCENARIOS.items()])
def test_runbook_command_fixes_the_cluster(harness, command, set_up, outcome):
    result = set_up(harness.cluster()).run(command)
    assert result.code == 0, result
    assert result.json["outcome"] == outcome, result


@pytest.mark.parametrize("error", ["not enough started members", "failed to dial endpoint"])
def test_fix_for_a_voter_that_is_gone_works_with_three_voters(harness, error):
    [row] = (row for row in SECTION.splitlines() if error in row)
    command = re.findall(r"`memberflow ([^`]*)`", row)[0]
    if "started" in error:
        scenario = unstarted_voter(harness.cluster(size=2))
    else:
        scenario = voter_without_data(harness.cluster())
    result = scenario.run(command)
    assert result.code == 0, result
    assert len(result.json["voters"]) == 3


def test_status_shows_the_voters(harness):
    """The runbook refers to this command when a member turns out to be a voter already."""
    name = harness.cluster().name
    assert harness.run("status", name).stdout.startswith(f"Cluster {name}: 3/3 voters healthy")


def test_wide_status_shows_the_peer_urls(harness):
    """The runbook compares them with the voters' addresses when a new member cannot reach any voter."""
    cluster = harness.cluster()
    output = harness.run("status", cluster.name, "-o", "wide").stdout
    assert [member.peer_url for member in cluster.members if member.peer_url not in output.split()] == []


ENV_COMMANDS = ("env prod NAME", "env prod NAME -o flags", "env prod NAME -o yaml")


@pytest.mark.parametrize("command", ENV_COMMANDS)
def test_member_starts_with_output_of_env_command(harness, command):
    """The member env works as environment variables, as flags, and in a configuration file."""
    scenario = join_awaiting_start(harness.cluster())
    new = scenario.member
    if command.endswith("yaml"):
        own_settings = "".join("{}: {}\n".format(*flag[2:].split("=", 1)) for flag in new.command[1:])
        config = harness.directory / f"{new.name}-{new.peer_port}.yaml"
        config.write_text(own_settings + scenario.member_env("-o", "yaml").stdout)
        new.flags = (f"--config-file={config}",)
        new.start()
    elif command.endswith("flags"):
        flags = scenario.member_env("-o", "flags").stdout.split()
        urls = (f"--listen-client-urls={new.client_url}", f"--advertise-client-urls={new.advertised}")
        etcd_command = [
            str(new.binary),
            f"--data-dir={new.directory}/data",
            f"--listen-peer-urls={new.peer_url}",
            *urls,
            *flags,
        ]
        new.directory.mkdir()
        new.process = ChildProcess(etcd_command, new.directory / "etcd.log")
    else:
        new.start(scenario.member_env().json)
    result = harness.run("watch", scenario.cluster.name, new.name, "--json")
    assert result.code == 0, result
    assert result.json["outcome"] == "promoted", result


@pytest.mark.parametrize("has_password", [False, True])
def test_cluster_recovers_from_last_surviving_voter(harness, tmp_path, has_password):
    """After the runbook's procedure, there is a backup, the data is intact and a new member can join."""
    cluster = harness.cluster(fresh=True)
    harness.record_cluster_id(cluster)
    survivor, *others = cluster.members
    shell = etcdctl_shell(tmp_path, endpoints=",".join(member.client_url for member in cluster.members))

    def run(script):
        script = script.replace("https://10.0.0.11:2379", survivor.client_url)
        script = script.replace("/var/lib/etcd", str(survivor.directory / "data"))
        return subprocess.run(["sh", "-xc", script], env=shell, cwd=tmp_path, timeout=60, check=False).returncode

    assert run("etcdctl put kept yes") == 0
    new = cluster.new_member()
    if has_password:
        enable_auth(cluster)
        cluster.access |= credentials(tmp_path, "root", PASSWORD)
        cluster.extra_endpoints = [new.advertised]
        shell["ETCDCTL_USER"] = f"root:{PASSWORD}"
        harness.write_clusters_file()
    for member in others:
        member.kill()
    status = harness.run("status", cluster.name)
    if has_password:  # the worker cannot authenticate either
        assert re.search(f"{survivor.advertised}: [^;]*(no leader|time|deadline)", status.stderr), status
    else:
        assert re.search(f"save the copy on {survivor.name} now .* copy its data directory", status.stderr), status

    procedure = PAGE.partition("\n### Recover from the last surviving voter\n")[2].partition("\n#")[0]
    snapshot, copy, force, unset = re.findall(r"^ *```sh\n(.*?)^ *```", procedure, re.MULTILINE | re.DOTALL)
    [metric] = re.findall(r"`(etcd_\w+)`", procedure)
    assert run(f"curl --silent https://10.0.0.11:2379/metrics | grep '^{metric} [1-9]'") == 0
    cluster.cleanups.append(FakeSystemctl(survivor, tmp_path).kill)
    assert (run(snapshot) != 0) == has_password
    if has_password:
        assert run(copy) == 0
        assert run(copy) == 0
    backups = list(tmp_path.glob("etcd-backup*/member/snap/db" if has_password else "etcd.db"))
    assert len(backups) == (2 if has_password else 1)
    assert all(b"kept" in backup.read_bytes() for backup in backups)
    assert run(force) == 0
    assert run(f"exec >printed\n{unset}") == 0
    assert (tmp_path / "printed").read_text() == '"force-new-cluster":false\n'

    assert harness.run("status", cluster.name).stdout.startswith(f"Cluster {cluster.name}: 1/1 voters healthy")
    join = cluster.join(new)
    join.start_member()
    result = join.wait()
    assert result.code == 0, result
    assert result.json["voters"] == sorted([survivor.name, new.name]), result
    assert run(f"ETCDCTL_ENDPOINTS={new.client_url} etcdctl get kept | grep -x yes") == 0


def test_every_command_in_the_error_tables_is_tested():
    assert {*SCENARIOS, "status prod", "status prod -o wide", *ENV_COMMANDS} == COMMANDS
