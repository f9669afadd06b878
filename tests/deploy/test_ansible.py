"""deploy/provisioning/ansible: the collection, installed and run by a user who is not root. systemd is a script."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import sys

import pytest
import yaml
from provisioning import EXAMPLES, PAGE, ROOT, documented_command, run

from support.harness.core import follower
from support.harness.etcd_tools import skip_unavailable

pytestmark = pytest.mark.timeout(900)  # each play starts twenty programs
ANSIBLE = EXAMPLES / "ansible"
# As in Debian 12 and 13.
VERSIONS = {"2.14": ["ansible-core==2.14.*"], "2.19": ["ansible-core==2.19.*", "ansible-lint==26.*"]}
[INVENTORY] = re.findall(r"^```yaml\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)
[PLAY] = re.findall(r"^ansible-playbook .*members$", PAGE, re.MULTILINE)
# It reads all files, since these programs are in root's folders, and writes none but its own.
NOBODY = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "--inh-caps=+dac_read_search")
NOBODY = (*NOBODY, "--ambient-caps=+dac_read_search")
SYSTEMCTL = """#!/bin/sh
case $1 in
    show) echo LoadState=loaded && echo ActiveState=inactive ;;
    is-enabled) exit 1 ;;
    start) exec {start} ;;
esac
"""


def with_collection(tools, version, collections):
    """The environment of an Ansible from PyPI that has installed the collection, as the page says it."""
    programs = tools.install(f"ansible-{version}", *VERSIONS[version])
    env = {**os.environ, "PATH": f"{programs}:{os.environ['PATH']}", "ANSIBLE_COLLECTIONS_PATH": str(collections)}
    installed = run(*shlex.split(documented_command("ansible-galaxy")), env=env, cwd=ROOT)
    assert installed.code == 0, installed
    return env


@pytest.fixture(scope="session", params=VERSIONS)
def ansible(tools, tmp_path_factory, request):
    """Each of them, with the collection."""
    if not shutil.which("sudo"):
        skip_unavailable("sudo is not installed")
    return with_collection(tools, request.param, tmp_path_factory.mktemp("collections"))


class Play:
    """The collection's playbook for one host, which is this machine."""

    def __init__(self, ansible, host, cluster, member):
        self.ansible, self.host, self.name = ansible, host, member.name
        self.home = host.directory / "home"
        self.home.mkdir()
        shutil.chown(self.home, 65534, 65534)
        systemctl = host.directory / "bin" / "systemctl"
        systemctl.parent.mkdir()
        systemctl.write_text(SYSTEMCTL.format(start=host.start_script(member, host.directory / "join.env")))
        systemctl.chmod(0o755)
        cluster.cleanups.append(lambda: host.kill_pid_in(host.directory / f"{member.name}.pid"))
        self.sudoers = host.directory / "sudoers"
        self.sudoers.write_text(
            f'Defaults secure_path="{host.directory}/bin:/usr/sbin:/usr/bin:/sbin:/bin"\nnobody ALL=(ALL) NOPASSWD: ALL\n'
        )
        self.given = {
            "ansible_connection": "local",
            "ansible_python_interpreter": sys.executable,
            "member_cluster": cluster.name,
            "member_peer_urls": [member.peer_url],
            "member_env_file": str(host.directory / "join.env"),
        }

    def run(self, *options, **variables):
        inventory = yaml.safe_load(INVENTORY)
        [given] = inventory["etcd"]["hosts"].values()
        inventory["etcd"]["hosts"] = {self.name: {**given, **self.given, **variables}}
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
        as_nobody = shlex.join([*NOBODY, *shlex.split(PLAY), *options])
        script = (
            f"mount --bind {self.sudoers} /etc/sudoers && mount --bind {self.home} /mnt && cd /mnt && exec {as_nobody}"
        )
        return run("unshare", "--mount", "--propagation=private", "sh", "-c", script, env=env, timeout=280)


def test_ansible_lint_finds_nothing(tools, tmp_path):
    """By its strictest profile. The collection is installed from this repository, and also by Debian's old Ansible."""
    env = with_collection(tools, "2.19", tmp_path)
    skipped = "galaxy[no-repository],meta-runtime[unsupported-version]"
    linted = run("ansible-lint", "--offline", "--profile=production", "-x", skipped, env=env, cwd=ANSIBLE)
    assert linted.code == 0, linted


def test_a_play_brings_a_member_and_takes_it_away(ansible, host, harness):
    """Check mode changes nothing and shows the difference. The play joins, and a second one changes nothing."""
    cluster = harness.cluster()
    new = cluster.new_member()
    play = Play(ansible, host, cluster, new)

    missing = play.run("--check", "--diff", member_env_file="/nowhere/join.env")
    assert (missing.code, f"{new.name} has no folder /nowhere: install etcd" in missing.stdout) == (2, True), missing

    planned = play.run("--check", "--diff")
    assert planned.code == 0, planned
    assert f"+{new.name} (new) voter {new.peer_url}" in planned.stdout
    assert len(cluster.member_list()) == 3

    joined = play.run()
    assert (joined.code, "does not support Ansible" in joined.stderr) == (0, False), joined
    assert new.name in host.voters(cluster)
    again = play.run()
    assert "changed=0" in again.stdout, again

    gone = play.run(member_state="absent")
    assert gone.code == 0, gone
    assert new.name not in host.voters(cluster)


def test_a_host_that_was_installed_anew(ansible, host, harness):
    """Its old member still votes, so etcd must not start: the play fails and names the way out, which Ansible goes."""
    cluster = harness.cluster()
    cluster.single_use = True
    lost = follower(cluster)
    lost.kill()
    lost_id = cluster.id_of(lost)
    play = Play(ansible, host, cluster, lost)
    failed = play.run()
    assert failed.code == 2, failed
    assert f"the option `replaces: {lost_id}`" in failed.stdout
    planned = play.run("--check", "--diff", member_replaces=lost_id)
    assert planned.code == 0, planned
    assert f"-{lost.name} {lost_id} voter" in planned.stdout
    assert f"+{lost.name} (new) voter" in planned.stdout
    replaced = play.run(member_replaces=lost_id)
    assert replaced.code == 0, replaced
    assert cluster.id_of(lost) != lost_id
    assert len(host.voters(cluster)) == 3
