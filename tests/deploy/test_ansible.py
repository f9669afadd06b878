"""Installs and runs the Ansible collection in deploy/provisioning/ansible as a non-root user, with a stub systemctl."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import sys
import time
from pathlib import Path

import pytest
import yaml
from provisioning import EXAMPLES, PAGE, documented_command, run
from rollout import OUTAGE, Rollout

from support.checks.write_load import WriteLoad
from support.faults.disks import make_leader
from support.harness.core import eventually, follower
from support.harness.etcd_tools import skip_unavailable
from support.policies import LOOSE
from support.repository import ROOT

pytestmark = pytest.mark.timeout(900)  # each playbook run starts about twenty processes
ANSIBLE = EXAMPLES / "ansible"
# The versions in Debian 12 and 13.
VERSIONS = {"2.14": ["ansible-core==2.14.*"], "2.19": ["ansible-core==2.19.*", "ansible-lint==26.*"]}
[INVENTORY, PLAY] = re.findall(r"^```yaml\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)
[PLAYBOOK_COMMAND] = re.findall(r"^ansible-playbook .*members$", PAGE, re.MULTILINE)
[PLAY_COMMAND] = re.findall(r"^ansible-playbook .*add-member.yml$", PAGE, re.MULTILINE)
[RESTART_COMMAND] = re.findall(r"^ansible-playbook .*", (ROOT / "docs" / "maintenance.md").read_text(), re.MULTILINE)
# The default of `ok-to-stop --min-uptime` in seconds, plus the resolution of a member's uptime.
MIN_UPTIME = 30 + 2
# Run as `nobody`, who may write only its own files but read all, because the tools are in root's directories.
AS_NOBODY = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "--inh-caps=+dac_read_search")
AS_NOBODY = (*AS_NOBODY, "--ambient-caps=+dac_read_search")
SYSTEMCTL_STUB = """#!/bin/sh
[ $1 = --no-block ] && shift
unit={directory}/${{2%.service}}
case $1 in
    show)
        [ -e /proc/$(cat $unit.pid || echo none)/cwd ] && state=active || state=inactive
        printf 'LoadState=loaded\\nActiveState=%s\\nExecStart={{ argv[]=%s }}\\n' $state "$(cat $unit.exec-start)" ;;
    is-enabled) [ -e $unit.pid ] && echo enabled || exit 1 ;;
    start)
        TEMPORAL_ADDRESS={temporal} setsid $(cat $unit.exec-start) >>$unit.log 2>&1 &
        echo $! >$unit.pid ;;
esac
"""


def install_collection(tools, version, collections):
    """Install Ansible from PyPI and the collection as documented, and return the environment to run them in."""
    bin_directory = tools.install(f"ansible-{version}", *VERSIONS[version])
    env = {**os.environ, "PATH": f"{bin_directory}:{os.environ['PATH']}", "ANSIBLE_COLLECTIONS_PATH": str(collections)}
    result = run(*shlex.split(documented_command("ansible-galaxy")), env=env, cwd=ROOT)
    assert result.code == 0, result
    return env


@pytest.fixture(scope="session", params=VERSIONS)
def ansible(tools, tmp_path_factory, request):
    """Return the environment of each supported Ansible version, with the collection installed."""
    if not shutil.which("sudo"):
        skip_unavailable("sudo is not installed")
    return install_collection(tools, request.param, tmp_path_factory.mktemp("collections"))


class Unit:
    """A member's unit, as the stub systemctl sees it. It starts etcd through `memberflow exec`."""

    def __init__(self, name, host, cluster, member):
        self.exec_start = host.directory / f"{name}.exec-start"
        self.pid_file = host.directory / f"{name}.pid"
        self.data_dir = host.directory / f"{name}.data"
        self.etcd_command = (
            f"{member.binary} --name={member.name} --data-dir={self.data_dir} "
            f"--listen-peer-urls={member.peer_url} --initial-advertise-peer-urls={member.peer_url} "
            f"--listen-client-urls={member.client_url} --advertise-client-urls={member.advertised}"
        )
        memberflow = Path(sys.executable).with_name("memberflow")
        self.exec_start.write_text(f"{memberflow} exec {cluster.name} -- {self.etcd_command}")
        cluster.cleanups.append(lambda: host.kill_pid_in(self.pid_file))


class Playbook:
    """Runs the collection's playbook. Every host of the inventory is the local machine."""

    def __init__(self, ansible, host, cluster, member):
        self.ansible = ansible
        self.host = host
        self.cluster = cluster
        self.home = host.directory / "home"
        self.home.mkdir()
        shutil.chown(self.home, 65534, 65534)
        systemctl = host.directory / "bin" / "systemctl"
        systemctl.parent.mkdir()
        systemctl.write_text(SYSTEMCTL_STUB.format(temporal=host.harness.server.address, directory=host.directory))
        systemctl.chmod(0o755)
        self.sudoers = host.directory / "sudoers"
        self.sudoers.write_text(
            f'Defaults secure_path="{host.directory}/bin:/usr/sbin:/usr/bin:/sbin:/bin"\n'
            "nobody ALL=(ALL) NOPASSWD: ALL\n"
        )
        self.unit = Unit("etcd", host, cluster, member)
        self.hosts = {member.name: {"member_peer_urls": [member.peer_url]}}

    def add_host(self, member):
        """Add another host to the inventory. It shares the machine, so its unit needs another name."""
        Unit(member.name, self.host, self.cluster, member)
        self.hosts[member.name] = {"member_peer_urls": [member.peer_url], "member_service": member.name}

    def run(self, *options, command=PLAYBOOK_COMMAND, **variables):
        inventory = yaml.safe_load(INVENTORY)
        [documented_vars] = inventory["etcd"]["hosts"].values()
        variables |= {
            "ansible_connection": "local",
            "ansible_python_interpreter": sys.executable,
            "member_cluster": self.cluster.name,
        }
        inventory["etcd"]["hosts"] = {
            name: documented_vars | host_vars | variables for name, host_vars in self.hosts.items()
        }
        (self.home / "inventory.yml").write_text(yaml.safe_dump(inventory))
        env = {
            **self.host.env,
            "PATH": f"{self.ansible['PATH']}:{self.host.env['PATH']}",
            "ANSIBLE_COLLECTIONS_PATH": self.ansible["ANSIBLE_COLLECTIONS_PATH"],
            "ANSIBLE_NOCOLOR": "1",
            "ANSIBLE_REMOTE_TEMP": "/mnt/remote",
            "HOME": "/mnt",
            "LC_ALL": "C.UTF-8",
        }
        command = shlex.join([*AS_NOBODY, *shlex.split(command), *options])
        script = (
            f"mount --bind {self.sudoers} /etc/sudoers && mount --bind {self.home} /mnt && cd /mnt && exec {command}"
        )
        return run("unshare", "--mount", "--propagation=private", "sh", "-c", script, env=env, timeout=280)


def test_collection_passes_ansible_lint(tools, tmp_path):
    """The strictest profile passes, except for the rules that demand a repository URL and a recent Ansible version."""
    env = install_collection(tools, "2.19", tmp_path)
    skipped_rules = "galaxy[no-repository],meta-runtime[unsupported-version]"
    result = run("ansible-lint", "--offline", "--profile=production", "-x", skipped_rules, env=env, cwd=ANSIBLE)
    assert result.code == 0, result


def test_playbook_adds_and_removes_member(ansible, host, harness):
    """Check mode shows the diff without changing anything, and a re-run succeeds, even if etcd has stopped."""
    cluster = harness.cluster()
    new = cluster.new_member()
    playbook = Playbook(ansible, host, cluster, new)

    check_mode = playbook.run("--check", "--diff")
    assert check_mode.code == 0, check_mode
    assert f"+{new.name} (new) voter {new.peer_url}" in check_mode.stdout
    assert len(cluster.member_list()) == 3

    joined = playbook.run()
    assert joined.code == 0, joined
    assert "does not support Ansible" not in joined.stderr, joined
    assert new.name in host.voters(cluster)
    second_run = playbook.run()
    assert "changed=0" in second_run.stdout, second_run

    member_id = cluster.id_of(new)
    host.kill_pid_in(playbook.unit.pid_file)
    restarted = playbook.run()
    assert restarted.code == 0, restarted
    assert cluster.id_of(new) == member_id, restarted

    removed = playbook.run(member_state="absent")
    assert removed.code == 0, removed
    assert new.name not in host.voters(cluster)


@pytest.mark.parametrize("ansible", ["2.19"], indirect=True, scope="session")
def test_playbook_grows_cluster_from_three_to_five(ansible, host, harness):
    """The second join waits for the first one's lock, so the first host must be started before that."""
    cluster = harness.cluster()
    cluster.single_use = True
    fourth = cluster.new_member()
    fifth = cluster.new_member()
    playbook = Playbook(ansible, host, cluster, fourth)
    playbook.add_host(fifth)

    grown = playbook.run()
    assert grown.code == 0, grown
    assert len(host.voters(cluster)) == 5
    assert cluster.sent("MemberRemove") == [], "a join was rolled back"

    second_run = playbook.run()
    assert second_run.code == 0, second_run
    assert second_run.stdout.count("changed=0") == 2, second_run


@pytest.mark.parametrize(
    ("ansible", "size", "is_replacement"),
    [("2.14", 3, False), ("2.19", 3, False), ("2.14", 3, True), ("2.19", 5, True)],
    indirect=["ansible"],
    scope="session",
)
def test_documented_play_adds_member_without_exec(ansible, size, is_replacement, host, harness):
    """The inventory lists every member, and the new one last. Its unit runs plain etcd with the play's file."""
    cluster = harness.cluster(size)
    cluster.single_use = True
    old = follower(cluster)
    remaining = [member for member in cluster.members if not (is_replacement and member is old)]
    new = cluster.new_member()
    playbook = Playbook(ansible, host, cluster, new)
    playbook.hosts = {member.name: {"member_peer_urls": [member.peer_url]} for member in (*remaining, new)}
    if is_replacement:
        playbook.hosts[new.name]["member_replaces"] = cluster.id_of(old)
    env_file, unit = host.directory / "join.env", host.directory / "unit.sh"
    etcd = re.sub(r" --(name|initial-\S+)=\S+", "", playbook.unit.etcd_command)
    unit.write_text(f"set -a && . {env_file} && exec {etcd}")
    playbook.unit.exec_start.write_text(f"sh {unit}")
    (playbook.home / "add-member.yml").write_text(PLAY.replace("/etc/etcd/join.env", str(env_file)))

    check_mode = playbook.run("--check", "--diff", command=PLAY_COMMAND)
    assert check_mode.code == 0, check_mode
    assert len(cluster.member_list()) == size, check_mode
    assert not env_file.exists(), check_mode

    joined = playbook.run("--become", command=PLAY_COMMAND)  # root has neither memberflow on its PATH nor a profile
    assert joined.code == 0, joined
    assert host.voters(cluster) == set(playbook.hosts)
    second_run = playbook.run(command=PLAY_COMMAND)
    assert second_run.code == 0, second_run
    assert second_run.stdout.count("changed=0") == len(playbook.hosts), second_run

    host.kill_pid_in(playbook.unit.pid_file)
    while_down = playbook.run(f"--limit={new.name}", command=PLAY_COMMAND)
    assert while_down.code == 2, while_down
    assert "could not be verified as healthy" in while_down.stdout, while_down


def test_playbook_requires_a_unit_with_exec(ansible, host, harness):
    cluster = harness.cluster()
    playbook = Playbook(ansible, host, cluster, cluster.new_member())
    playbook.unit.exec_start.write_text(playbook.unit.etcd_command)
    failed = playbook.run()
    assert failed.code == 2, failed
    assert "etcd.service does not start etcd through" in failed.stdout, failed
    assert f"memberflow exec {cluster.name} --" in failed.stdout, failed
    assert len(cluster.member_list()) == 3, failed
    assert not playbook.unit.pid_file.exists(), failed


@pytest.mark.parametrize("is_explicit", [False, True], ids=["by-exec", "member_replaces"])
def test_playbook_replaces_reinstalled_host(is_explicit, ansible, host, harness):
    """The host's old member is still a voter, but its data is gone."""
    cluster = harness.cluster()
    cluster.single_use = True
    reinstalled = follower(cluster)
    reinstalled.kill()
    old_id = cluster.id_of(reinstalled)
    playbook = Playbook(ansible, host, cluster, reinstalled)
    if is_explicit:
        check_mode = playbook.run("--check", "--diff", member_replaces=old_id)
        assert check_mode.code == 0, check_mode
        assert f"-{reinstalled.name} {old_id} voter" in check_mode.stdout
        assert f"+{reinstalled.name} (new) voter" in check_mode.stdout
    replaced = playbook.run(**({"member_replaces": old_id} if is_explicit else {}))
    assert replaced.code == 0, replaced
    assert cluster.id_of(reinstalled) != old_id
    assert len(host.voters(cluster)) == 3


@pytest.mark.parametrize("ansible", ["2.19"], indirect=True, scope="session")
def test_playbook_waits_for_member_while_member_replaces_is_still_set(ansible, host, harness):
    """The inventory keeps the ID of an earlier replacement, and the host then loses its data."""
    cluster = harness.cluster()
    cluster.single_use = True
    old_id = cluster.id_of(follower(cluster))
    new = cluster.new_member()
    playbook = Playbook(ansible, host, cluster, new)
    replaced = playbook.run(member_replaces=old_id)
    assert replaced.code == 0, replaced

    lost_id = cluster.id_of(new)
    host.kill_pid_in(playbook.unit.pid_file)
    shutil.rmtree(playbook.unit.data_dir)
    later_run = playbook.run(member_replaces=old_id)
    assert later_run.code == 0, later_run
    assert cluster.id_of(new) != lost_id
    assert new.name in host.voters(cluster)


def test_playbook_moves_only_voter_with_clients_updated(ansible, host, harness):
    """The error names the role's variable."""
    cluster = harness.cluster(1, fresh=True)
    cluster.policy = LOOSE
    harness.write_clusters_file()
    old_id = cluster.id_of(cluster.members[0])
    playbook = Playbook(ansible, host, cluster, cluster.new_member_on("127.0.0.2"))
    refused = playbook.run("--check", member_replaces=old_id)
    assert refused.code == 2, refused
    assert "`member_clients_updated`" in refused.stdout, refused
    allowed = playbook.run("--check", member_replaces=old_id, member_clients_updated=True)
    assert allowed.code == 0, allowed


def run_restart_playbook(ansible, host, cluster, *options, **variables):
    """Run the playbook with one local host per member. Programs in the host's directory take precedence."""
    variables |= {"ansible_connection": "local", "ansible_python_interpreter": sys.executable}
    hosts = {member.name: {"member_service": member.name} for member in cluster.members}
    inventory = {"etcd": {"hosts": hosts, "vars": {"member_cluster": cluster.name, **variables}}}
    (host.directory / "inventory.yml").write_text(yaml.safe_dump(inventory))
    env = {
        "PATH": f"{host.directory}:{ansible['PATH']}:{host.env['PATH']}",
        "ANSIBLE_COLLECTIONS_PATH": ansible["ANSIBLE_COLLECTIONS_PATH"],
        "HOME": str(host.directory),
        "LC_ALL": "C.UTF-8",
    }
    return host.run(*shlex.split(RESTART_COMMAND), *options, cwd=host.directory, timeout=600, **env)


@pytest.mark.parametrize("is_gated", [True, False], ids=["gated", "control"])
@pytest.mark.parametrize(("ansible", "size"), [("2.14", 3), ("2.19", 5)], indirect=["ansible"], scope="session")
def test_rolling_restart_keeps_quorum_only_with_the_gate(ansible, size, is_gated, host, harness):
    """The control runs the same playbook with a `memberflow` that always succeeds."""
    cluster = harness.cluster(size, fresh=True, stable=False)
    cluster.single_use = True
    make_leader(cluster, cluster.members[1])
    if not is_gated:
        (host.directory / "memberflow").symlink_to(shutil.which("true"))
    with WriteLoad(cluster) as load, (rollout := Rollout(cluster, load)).serve(host.directory / "systemctl"):
        result = run_restart_playbook(ansible, host, cluster)
    assert result.code == 0, result
    assert rollout.restarted == [member.name for member in cluster.members], result
    assert rollout.stopped_writes[:1] == ([] if is_gated else ["etcd-2"]), load.gaps
    assert (max(load.gaps, default=0) < OUTAGE) == is_gated, load.gaps


def test_rolling_restart_ends_at_first_host_that_may_not_be_stopped(ansible, host, harness):
    """The first member does not recover, because it stays slow for longer than the timeout."""
    cluster = harness.cluster(fresh=True, stable=False)
    cluster.single_use = True
    tasks = host.directory / "maintenance.yml"
    tasks.write_text(yaml.safe_dump([{"ansible.builtin.command": f"touch {host.directory}/{{{{ member_service }}}}"}]))
    variables = {"member_stop_timeout": "0s", "member_maintenance_tasks": str(tasks), "member_assume_connected": True}
    started_at = max(member.started_at for member in cluster.members)
    eventually(lambda: time.monotonic() >= started_at + MIN_UPTIME, "the voters to count for the first host's check")
    with WriteLoad(cluster) as load, (rollout := Rollout(cluster, load)).serve(host.directory / "systemctl"):
        result = run_restart_playbook(ansible, host, cluster, **variables)
    assert result.code == 2, result
    assert "not OK to stop etcd-2" in result.stdout, result
    assert "(--min-uptime)" not in result.stdout, result
    assert rollout.restarted == [path.name for path in host.directory.glob("etcd-?")] == ["etcd-1"]


@pytest.mark.parametrize(("connection", "result_line"), [("ssh", "UNREACHABLE!"), ("local", "FAILED!")])
def test_rolling_restart_ends_at_unreachable_or_failed_host(connection, result_line, ansible, host, harness):
    """The first host's maintenance task fails. The gate allows every stop, as it would the second of five members."""
    log, tasks = host.directory / "systemctl.log", host.directory / "maintenance.yml"
    stubs = {
        "memberflow": "exit 0",
        "ssh": "exit 255",
        "systemctl": f"""case $* in
            *show*) printf 'LoadState=loaded\\nActiveState=active\\n' ;;
            *) echo $* >>{log} ;;
        esac""",
    }
    for name, script in stubs.items():
        (host.directory / name).write_text(f"#!/bin/sh\n{script}\n")
        (host.directory / name).chmod(0o755)
    task = {"command": "false", "vars": {"ansible_connection": connection}, "when": "inventory_hostname == 'etcd-1'"}
    tasks.write_text(yaml.safe_dump([task]))
    result = run_restart_playbook(ansible, host, harness.cluster(), member_maintenance_tasks=str(tasks))
    assert f"[etcd-1]: {result_line}" in result.stdout, result
    assert log.read_text().splitlines() == ["stop etcd-1"], result
    assert result.code != 0, result


def test_rolling_restart_of_some_hosts_fails_if_etcd_does_not_return(ansible, host, harness):
    """`--limit` leaves out the first host. The other's member is down, and its unit does not start it."""
    cluster = harness.cluster()
    cluster.single_use = True
    restarted = cluster.members[1]
    restarted.kill()
    systemctl = host.directory / "systemctl"
    systemctl.write_text("#!/bin/sh\nprintf 'LoadState=loaded\\nActiveState=inactive\\n'\n")
    systemctl.chmod(0o755)
    eventually(lambda: host.run("memberflow", "ok-to-stop", cluster.name, restarted.name).code == 0, "a yes", 120)
    result = run_restart_playbook(ansible, host, cluster, f"--limit={restarted.name}", member_stop_timeout="5s")
    assert result.code == 2, result
    assert f"{restarted.name} is down" in result.stdout.partition("Wait until every voter is healthy")[2], result
