"""The commands in docs/provisioning.md and docs/exec.md work. Other tests cover the installation and examples."""

from __future__ import annotations

import json
import re
import shutil
import textwrap
from concurrent.futures import ThreadPoolExecutor

import pytest
from provisioning import PAGE, README, code_blocks

from memberflow.local.processes import free_port
from support.env_files import read_env_file
from support.harness.command import eventually
from support.harness.secure_cluster import SecureCluster
from support.repository import ROOT

BLOCKS = re.findall(r"^```sh\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)
PIPELINES = {
    "README.md": code_blocks("## Use it from a provisioning system", README)[0],
    "provisioning.md": code_blocks("## Add a member from a pipeline")[0],
}


def block_with(text):
    (block,) = [block for block in BLOCKS if text in block]
    return block


@pytest.mark.timeout(30 * 60)
def test_machine_is_set_up_bootstrapped_and_retired_under_systemd(bare_debian, dist, harness, etcd_binary, tmp_path):
    """The first founding member follows the page. The other two run on the host, and start once it has its marker."""
    section = (ROOT / "docs" / "exec.md").read_text().partition("\n## Set up a machine\n")[2].partition("\n## Rules")[0]
    cluster = SecureCluster(tmp_path, etcd_binary)
    substitutions = {
        "https://10.0.0.0/24:2380": '", "'.join(member.peer_url for member in cluster.members),
        "127.0.0.1:2381": f"127.0.0.1:{free_port()}",
    }
    for number, member in enumerate(cluster.members, 11):
        substitutions[f"https://10.0.0.{number}:2379"] = member.client_url
        substitutions[f"https://10.0.0.{number}:2380"] = member.peer_url
    for placeholder, value in substitutions.items():
        section = section.replace(placeholder, value)
    blocks = map(textwrap.dedent, re.findall(r"^ *```\w+\n(.*?)^ *```", section, re.MULTILINE | re.DOTALL))
    clusters_file, config, unit, start, bootstrap, retire = blocks

    installed = bare_debian.install("systemd-sysv", "dbus", "python3", "curl")
    assert installed.code == 0, installed
    root = bare_debian.directory
    (root / "etc/etcd/tls").mkdir(parents=True, exist_ok=True)
    for file in re.findall(r"/etc/etcd/tls/(\S+)", config):
        (root / "etc/etcd/tls" / file).write_text((tmp_path / re.sub("server|peer", "member", file)).read_text())
    (root / "etc/etcd/etcd.yaml").write_text(config)
    (root / "etc/systemd/system/etcd.service").write_text(unit)
    shutil.copy(etcd_binary, root / "usr/local/bin/etcd")
    script = f"""
        trap 'systemctl disable --now etcd; rm -rf /var/lib/etcd; journalctl -u etcd -o cat | grep -v ^{{ >&2' EXIT
        id etcd || useradd --system etcd
        install -m 0755 {next(dist.glob("*.pyz"))} /usr/local/bin/memberflow
        cd /root
        printf '[profile.default]\\naddress = "{harness.server.address}"\\n' >temporal.toml
        {start}
        until journalctl --boot -u etcd | grep -q NoMemberResponds; do sleep 0.5; done
        {bootstrap}
        touch {tmp_path}/marked
        systemctl start etcd
        [ -L /etc/systemd/system/multi-user.target.wants/etcd.service ]

        memberflow status prod --json >{tmp_path}/status.json
        id=$(python3 -c 'import json; print(json.load(open("{tmp_path}/status.json"))["status"]["cluster_id"])')
        sed -i "s/exec prod/& --cluster-id $id/" /etc/systemd/system/etcd.service
        systemctl daemon-reload
        systemctl restart etcd
        journalctl --boot -u etcd | grep -q "memberflow: .* of cluster $id"

        {retire}
        [ $(systemctl is-active etcd) != active ] && [ $(systemctl is-active etcd) != activating ]
        """
    harness.more_tables = re.sub(r'"(\w+\.(crt|key))"', rf'"{tmp_path}/\1"', clusters_file)
    harness.more_tables += "[clusters.prod.policy]\nmin_voters = 2\n"
    harness.write_clusters_file()
    try:
        with ThreadPoolExecutor() as pool:
            env = {"TEMPORAL_ADDRESS": harness.server.address}
            booted = pool.submit(bare_debian.boot, script, tmp_path.parent, env, timeout=10 * 60)
            eventually(lambda: booted.done() or (tmp_path / "marked").exists(), "the marker", 10 * 60)
            founders = re.search(r"initial-cluster: (.*)", config)[1]
            for member in cluster.members[1:]:
                member.start({"ETCD_INITIAL_CLUSTER": founders, "ETCD_INITIAL_ADVERTISE_PEER_URLS": member.peer_url})
        assert booted.result().code == 0, booted.result()
        before = json.loads((tmp_path / "status.json").read_text())
        after = harness.run("status", "prod", "--json").json
        assert [len(result["status"]["members"]) for result in (before, after)] == [3, 2]
    finally:
        harness.more_tables = ""
        cluster.stop()


class Pipeline:
    """Runs a page's pipeline in a shell that goes on after a failure. Only ssh and scp reach the member."""

    def __init__(self, block, host, cluster):
        self.host = host
        self.cluster = cluster
        self.new = cluster.new_member()
        self.workspace = host.directory / "workspace"
        self.workspace.mkdir()
        self.copied_env, self.pid_file = host.directory / "join.env", host.directory / f"{self.new.name}.pid"
        cluster.cleanups.append(lambda: host.kill_pid_in(self.pid_file))
        name, peer_url, address = re.search(r"prod (\S+) --peer-url (https://(\S+):2380)", block).groups()
        stubs = f"""
            scp() {{ [ "$2" = root@{address}:/etc/etcd/join.env ] && cp "$1" {self.copied_env}; }}
            start() {{ [ -e {self.pid_file} ] || {host.start_script(self.new, self.copied_env)}; }}
            """
        block = block.replace(" prod ", f" {cluster.name} ").replace(name, self.new.name)
        self.script = stubs + block.replace(peer_url, self.new.peer_url)

    def run(self, ssh="start"):
        self.copied_env.unlink(missing_ok=True)
        return self.host.run("sh", "-c", f"ssh() {{ {ssh}; }}\n{self.script}", cwd=self.workspace)

    def assert_succeeds(self):
        result = self.run()
        assert result.code == 0, result
        assert read_env_file(self.copied_env)["ETCD_NAME"] == self.new.name
        assert self.new.name in self.host.voters(self.cluster)


@pytest.fixture(params=PIPELINES)
def pipeline(host, harness, request):
    """Return each page's pipeline. All of a test's runs share one workspace."""
    return Pipeline(PIPELINES[request.param], host, harness.cluster())


def test_pipeline_resumes_an_open_join(pipeline):
    interrupted = pipeline.run(ssh="return 255")
    assert interrupted.code == 255, interrupted
    assert "learner" in pipeline.cluster.roles().values()
    pipeline.assert_succeeds()


def test_pipeline_can_be_repeated_for_a_healthy_voter(pipeline):
    pipeline.assert_succeeds()
    pipeline.assert_succeeds()


def test_pipeline_fails_for_a_voter_that_is_down(pipeline, host):
    """memberflow cannot tell whether the voter still has its data. No file of the successful run may remain."""
    pipeline.assert_succeeds()
    host.kill_pid_in(pipeline.pid_file)
    eventually(lambda: not pipeline.new.is_serving(), "the voter to stop")
    result = pipeline.run()
    assert result.code == 1, result
    assert "AlreadyStarted" in result.stderr, result
    assert not pipeline.copied_env.exists()
    assert list(pipeline.workspace.iterdir()) == []


def test_apply_commands_are_no_ops_for_current_members(host, harness):
    cluster = harness.cluster()
    members = "".join(f"{member.name} {member.peer_url}\n" for member in cluster.members)
    (host.directory / "members.txt").write_text(members)
    substitutions = {" prod ": f" {cluster.name} ", "etcd-5": cluster.members[0].name, "/etc/etcd": str(host.directory)}
    script = re.sub("|".join(substitutions), lambda match: substitutions[match[0]], block_with("memberflow apply"))
    before = len(cluster.changes())
    result = host.run("sh", "-ec", script, cwd=host.directory)
    assert result.code == 0, result
    assert result.stdout.count(" already") == 3, result
    assert len(cluster.changes()) == before


def test_documented_shell_snippet_loads_env_file(host):
    """A quoted value that contains a space is read as one value."""
    (line,) = re.findall(r"`(set -a; [^`]+)`", PAGE)
    file = host.directory / "join.env"
    file.write_text("ETCD_NAME='a b'\n")
    result = host.run("sh", "-ec", line.replace("/etc/etcd/join.env", str(file)) + "; sh -c 'echo \"$ETCD_NAME\"'")
    assert result.stdout == "a b\n"
