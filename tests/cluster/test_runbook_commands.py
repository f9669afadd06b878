"""Each command that docs/runbook.md names for etcd's texts, in a cluster where etcd says one of them."""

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
from support.harness.core import Cluster, CommandResult, assert_exits_cleanly, eventually, follower
from support.harness.etcd_tools import tool

PAGE = (Path(__file__).parents[2] / "docs" / "runbook.md").read_text()
(TABLE,) = re.findall(r"^## What etcd and kubeadm say\n(.*?)^## ", PAGE, re.MULTILINE | re.DOTALL)
COMMANDS = {command for row in TABLE.splitlines() for command in re.findall(r"`memberflow (\w+ prod[^`]*)`", row)}


@dataclass
class Case:
    """A cluster, and the member that the command is about."""

    cluster: Cluster
    member: LocalMember
    member_id: str = ""

    def run(self, command: str) -> CommandResult:
        """The page's command, for this cluster and member. A member without data is started as soon as it may be."""
        values = {
            "prod": self.cluster.name,
            "NAME": self.member.name,
            "ID": self.member_id,
            "URL": self.member.peer_url,
        }
        running = self.cluster.harness.command(*(values.get(word, word) for word in command.split()), "--json")
        if "URL" in command:
            self.member.start(self.member_env().json)
        return running.wait()

    def member_env(self, *form: str) -> CommandResult:
        env = ("env", self.cluster.name, self.member.name, *(form or ("--json",)))
        return eventually(lambda: end if (end := self.cluster.harness.run(*env)).code == 0 else None, "the handover")


class Systemctl:
    """systemd's program in a folder, for one unit: a member of a test's cluster."""

    def __init__(self, member: LocalMember, folder: Path) -> None:
        self._pid, environment = folder / "pid", folder / "environment"
        assert member.process
        self._pid.write_text(str(member.process.pid))
        environment.touch()
        serves = f"curl --silent --fail --max-time 1 {member.client_url}/health"
        program = folder / "systemctl"
        program.write_text(
            f"""#!/bin/sh
            case $1 in
            set-environment) echo "$2" >{environment};;
            unset-environment) : >{environment};;
            restart)
              kill "$(cat {self._pid})"
              while grep -qs '^State:.[RSD]' "/proc/$(cat {self._pid})/status"; do sleep 0.1; done
              env ETCD_NAME={member.name} $(cat {environment}) setsid {shlex.join(member.command)} >{folder}/log 2>&1 &
              echo $! >{self._pid}
              until {serves}; do sleep 0.1; done;;
            esac
            """
        )
        program.chmod(0o755)

    def end(self) -> None:
        os.kill(int(self._pid.read_text()), signal.SIGKILL)


def never_came(cluster: Cluster) -> Case:
    """Somebody added a learner that does not run."""
    new = cluster.new_member()
    add_manually()(cluster, new)
    return Case(cluster, new, cluster.id_of(new))


def nobody_promotes(cluster: Cluster) -> Case:
    """Somebody added a learner, started it, and went away."""
    case = never_came(cluster)
    listed = ",".join(f"{member.name}={member.peer_url}" for member in cluster.members)
    case.member.start({"ETCD_INITIAL_CLUSTER": listed, "ETCD_INITIAL_CLUSTER_STATE": "existing"})
    case.member.wait_until_serving()
    return case


def removed(cluster: Cluster) -> Case:
    """Somebody removed a member, and emptied its machine."""
    case = nobody_promotes(cluster)
    with closing(cluster.client(cluster.leader())) as client:
        client.remove_member(int(case.member_id, 16))
    assert_exits_cleanly(case.member)
    shutil.rmtree(case.member.directory)
    return case


def without_data(cluster: Cluster) -> Case:
    """A voter has lost its data."""
    cluster.single_use = True
    voter = follower(cluster)
    case = Case(cluster, voter, cluster.id_of(voter))
    voter.kill()
    shutil.rmtree(voter.directory)
    return case


def waits_for_its_start(cluster: Cluster) -> Case:
    new = cluster.new_member()
    assert cluster.harness.run("join", cluster.name, new.name, "--peer-url", new.peer_url, "--until", "added").code == 0
    return Case(cluster, new)


SCENES: dict[str, tuple[Callable[[Cluster], Case], str]] = {
    "join prod NAME": (nobody_promotes, "promoted"),
    "join prod NAME --peer-url URL": (removed, "promoted"),
    "remove prod ID": (never_came, "removed"),
    "remove prod ID --ignore-missing": (removed, "already-removed"),
    "replace prod ID NAME --peer-url URL": (without_data, "replaced"),
}


@pytest.mark.parametrize(("command", "scene", "outcome"), [(command, *row) for command, row in SCENES.items()])
def test_it_mends_the_cluster(harness, command, scene, outcome):
    """As it stands on the page, with the names of this cluster."""
    end = scene(harness.cluster()).run(command)
    assert (end.code, end.json["outcome"]) == (0, outcome), end


def test_the_status_shows_who_votes(harness):
    """The one answer to a member that votes already."""
    name = harness.cluster().name
    assert harness.run("status", name).stdout.startswith(f"{name}: 3 voters")


@pytest.mark.parametrize("form", ["env prod NAME", "env prod NAME -o flags"])
def test_the_member_starts_with_the_right_values(harness, form):
    """In the environment, or as flags of a unit that has others."""
    case = waits_for_its_start(harness.cluster())
    new = case.member
    if form.endswith("flags"):
        flags = case.member_env("-o", "flags").stdout.split()
        urls = (f"--listen-client-urls={new.client_url}", f"--advertise-client-urls={new.advertised}")
        command = [
            str(new.binary),
            f"--data-dir={new.directory}/data",
            f"--listen-peer-urls={new.peer_url}",
            *urls,
            *flags,
        ]
        new.directory.mkdir()
        new.process = ChildProcess(command, new.directory / "etcd.log")
    else:
        new.start(case.member_env().json)
    end = harness.run("watch", case.cluster.name, new.name, "--json")
    assert (end.code, end.json["outcome"]) == (0, "promoted"), end


def test_a_cluster_starts_from_its_last_voter(harness, tmp_path):
    """The steps of the page, in one shell. The data is there, and the next member joins."""
    cluster = harness.cluster(fresh=True)
    cluster.single_use = True
    last, *others = cluster.members
    with closing(cluster.client(last)) as client:
        client.put("kept", "yes")
    for member in others:
        member.kill()
    told = harness.run("status", cluster.name)
    assert f"{last.name} lives and has the data. Save it now" in told.stderr, told

    (steps,) = re.findall(r"^  ```sh\n(.*?)^  ```", PAGE, re.MULTILINE | re.DOTALL)
    assert "https://10.0.0.11:2379" in steps
    cluster.cleanups.append(Systemctl(last, tmp_path).end)
    (tmp_path / "etcdctl").symlink_to(tool("etcdctl"))
    env = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    script = steps.replace("https://10.0.0.11:2379", last.client_url)
    subprocess.run(["sh", "-exc", script], env=env, cwd=tmp_path, timeout=60, check=True)
    assert (tmp_path / "etcd.db").stat().st_size > 0

    assert harness.run("status", cluster.name).stdout.startswith(f"{cluster.name}: 1 voter")
    join = cluster.join(cluster.new_member())
    join.start_member()
    end = join.wait()
    assert (end.code, end.json["voters"]) == (0, sorted([last.name, join.new.name])), end
    with closing(cluster.client(join.new)) as client:
        assert client.get("kept")[0] == b"yes"


def test_no_command_of_the_table_is_left_out():
    assert {*SCENES, "status prod", "env prod NAME", "env prod NAME -o flags"} == COMMANDS
