"""Installs and runs the Ansible collection in deploy/provisioning/ansible as a non-root user, with a stub systemctl."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import sys

import pytest
import yaml
from provisioning import EXAMPLES, PAGE, ROOT, documented_command, run

from support.harness.core import LOOSE, follower
from support.harness.etcd_tools import skip_unavailable

pytestmark = pytest.mark.timeout(900)  # each playbook run starts about twenty processes
ANSIBLE = EXAMPLES / "ansible"
# The versions in Debian 12 and 13.
VERSIONS = {"2.14": ["ansible-core==2.14.*"], "2.19": ["ansible-core==2.19.*", "ansible-lint==26.*"]}
[INVENTORY] = re.findall(r"^```yaml\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)
[PLAYBOOK_COMMAND] = re.findall(r"^ansible-playbook .*members$", PAGE, re.MULTILINE)
# Run as `nobody`, who may write only its own files but read all, because the tools are in root's directories.
AS_NOBODY = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "--inh-caps=+dac_read_search")
AS_NOBODY = (*AS_NOBODY, "--ambient-caps=+dac_read_search")
SYSTEMCTL_STUB = """#!/bin/sh
case $1 in
    show) echo LoadState=loaded && echo ActiveState=inactive ;;
    is-enabled) exit 1 ;;
    start) exec {start} ;;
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


class Playbook:
    """Runs the collection's playbook with the local machine as its only host."""

    def __init__(self, ansible, host, cluster, member):
        self.ansible, self.host, self.name = ansible, host, member.name
        self.home = host.directory / "home"
        self.home.mkdir()
        shutil.chown(self.home, 65534, 65534)
        systemctl = host.directory / "bin" / "systemctl"
        systemctl.parent.mkdir()
        systemctl.write_text(SYSTEMCTL_STUB.format(start=host.start_script(member, host.directory / "join.env")))
        systemctl.chmod(0o755)
        cluster.cleanups.append(lambda: host.kill_pid_in(host.directory / f"{member.name}.pid"))
        self.sudoers = host.directory / "sudoers"
        self.sudoers.write_text(
            f'Defaults secure_path="{host.directory}/bin:/usr/sbin:/usr/bin:/sbin:/bin"\n'
            "nobody ALL=(ALL) NOPASSWD: ALL\n"
        )
        self.host_vars = {
            "ansible_connection": "local",
            "ansible_python_interpreter": sys.executable,
            "member_cluster": cluster.name,
            "member_peer_urls": [member.peer_url],
            "member_env_file": str(host.directory / "join.env"),
        }

    def run(self, *options, **variables):
        inventory = yaml.safe_load(INVENTORY)
        [documented_vars] = inventory["etcd"]["hosts"].values()
        inventory["etcd"]["hosts"] = {self.name: {**documented_vars, **self.host_vars, **variables}}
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
        command = shlex.join([*AS_NOBODY, *shlex.split(PLAYBOOK_COMMAND), *options])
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
    """Check mode shows the diff without changing anything, and a second run after the join is idempotent."""
    cluster = harness.cluster()
    new = cluster.new_member()
    playbook = Playbook(ansible, host, cluster, new)

    no_directory = playbook.run("--check", "--diff", member_env_file="/nowhere/join.env")
    assert no_directory.code == 2, no_directory
    assert f"Directory /nowhere does not exist on {new.name}. Install etcd" in no_directory.stdout, no_directory

    check_mode = playbook.run("--check", "--diff")
    assert check_mode.code == 0, check_mode
    assert f"+{new.name} (new) voter {new.peer_url}" in check_mode.stdout
    assert len(cluster.member_list()) == 3

    joined = playbook.run()
    assert (joined.code, "does not support Ansible" in joined.stderr) == (0, False), joined
    assert new.name in host.voters(cluster)
    second_run = playbook.run()
    assert "changed=0" in second_run.stdout, second_run

    removed = playbook.run(member_state="absent")
    assert removed.code == 0, removed
    assert new.name not in host.voters(cluster)


def test_playbook_requires_replaces_for_reinstalled_host(ansible, host, harness):
    """The host's old member is still a voter, so etcd must not start. The error names the option that replaces it."""
    cluster = harness.cluster()
    cluster.single_use = True
    reinstalled = follower(cluster)
    reinstalled.kill()
    old_id = cluster.id_of(reinstalled)
    playbook = Playbook(ansible, host, cluster, reinstalled)
    failed = playbook.run()
    assert failed.code == 2, failed
    assert f"the option `replaces: {old_id}`" in failed.stdout
    check_mode = playbook.run("--check", "--diff", member_replaces=old_id)
    assert check_mode.code == 0, check_mode
    assert f"-{reinstalled.name} {old_id} voter" in check_mode.stdout
    assert f"+{reinstalled.name} (new) voter" in check_mode.stdout
    replaced = playbook.run(member_replaces=old_id)
    assert replaced.code == 0, replaced
    assert cluster.id_of(reinstalled) != old_id
    assert len(host.voters(cluster)) == 3


def test_playbook_moves_only_voter_with_clients_updated(ansible, host, harness):
    """The error names the role's variable."""
    cluster = harness.cluster(1, fresh=True)
    cluster.policy = LOOSE
    harness.write_clusters_file()
    old_id = cluster.id_of(cluster.members[0])
    playbook = Playbook(ansible, host, cluster, cluster.new_member_on("127.0.0.2"))
    refused = playbook.run("--check", member_replaces=old_id)
    assert (refused.code, "`member_clients_updated`" in refused.stdout) == (2, True), refused
    allowed = playbook.run("--check", member_replaces=old_id, member_clients_updated=True)
    assert allowed.code == 0, allowed
