"""Validates the user data in deploy/provisioning/cloud-init, and runs its unit under systemd against a real cluster."""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil

import pytest
import yaml
from provisioning import EXAMPLES, run

from memberflow.local.etcd_cluster import LocalMember
from memberflow.local.processes import free_port
from support.harness.etcd_tools import skip_unavailable
from support.repository import ROOT

USER_DATA = EXAMPLES / "cloud-init" / "user-data.yaml"
CONFIG = yaml.safe_load(USER_DATA.read_text())
FILES = {file["path"]: file["content"] for file in CONFIG["write_files"]}
UNIT, ENV_FILE = "/etc/systemd/system/etcd.service", "/etc/etcd/etcd.env"
BOOT_TIMEOUT = 10 * 60


@pytest.fixture(scope="session")
def cloud_config_schema(tmp_path_factory):
    """Return the path of cloud-init's schema, extracted from the Debian package."""
    directory = tmp_path_factory.mktemp("cloud-init")
    if not shutil.which("apt-get"):
        skip_unavailable("cloud-init's schema is extracted from a Debian package")
    command = ("apt-get", "download", "cloud-init")
    if run(*command, env={"PATH": "/usr/bin:/bin"}, cwd=directory).code:
        run("apt-get", "update", "--quiet", env={"PATH": "/usr/bin:/bin"})
        download = run(*command, env={"PATH": "/usr/bin:/bin"}, cwd=directory)
        assert download.code == 0, download
    (package,) = directory.glob("*.deb")
    assert run("dpkg-deb", "--extract", package, directory, env={"PATH": "/usr/bin:/bin"}).code == 0
    return next(directory.rglob("schema-cloud-config-v1.json"))


def test_user_data_matches_cloud_init_schema(cloud_config_schema, tools):
    """This is the schema that `cloud-init schema` validates against."""
    check_jsonschema = tools.install("check-jsonschema", "check-jsonschema==0.37.*") / "check-jsonschema"
    result = run(check_jsonschema, "--schemafile", cloud_config_schema, USER_DATA, env={})
    assert result.code == 0, result
    assert USER_DATA.read_text().startswith("#cloud-config\n")


def test_unit_passes_systemd_analyze(systemd_analyze, tmp_path):
    """The unit is verified in a root directory that contains only the programs that it runs."""
    programs = dict.fromkeys(("/usr/local/bin/memberflow", "/bin/sh"), "#!/bin/sh\n")
    write_files(tmp_path, FILES | programs)
    for program in programs:
        (tmp_path / program[1:]).chmod(0o755)
    shutil.copytree("/lib/systemd/system", tmp_path / "usr/lib/systemd/system", symlinks=True)
    command = (systemd_analyze, "verify", "--man=no", f"--root={tmp_path}", "etcd.service")
    result = run(*command, env={"PATH": "/usr/bin:/bin"})
    assert result.code == 0, result
    assert "etcd.service" not in result.stderr, result


def write_files(root, files):
    for path, content in files.items():
        (root / path[1:]).parent.mkdir(parents=True, exist_ok=True)
        (root / path[1:]).write_text(content)


def run_commands(url, checksum):
    """Return the `runcmd` lines as the script that cloud-init runs, for an executable with this URL and checksum."""
    return re.sub(r"https://packages\S+", url, "\n".join(CONFIG["runcmd"])).replace("0" * 64, checksum)


def prepare_machine(bare_debian, dist, harness, cluster, member, metrics):
    """Write the user data's files for this member, without TLS, and return the script of its first boot."""
    installed = bare_debian.install("systemd-sysv", "dbus", "python3", "curl")
    assert installed.code == 0, installed
    variables = {"CLUSTER": cluster, "TEMPORAL_CONFIG_FILE": "/etc/etcd/temporal.toml", "EXEC_OPTIONS": ""}
    assert list(variables) == re.findall(r"^(?!ETCD_)(\w+)=", FILES[ENV_FILE], re.MULTILINE)
    variables["ETCD_LISTEN_METRICS_URLS"] = f"http://{metrics}"
    files = {
        ENV_FILE: "".join(f"{key}={value}\n" for key, value in variables.items()),
        variables["TEMPORAL_CONFIG_FILE"]: f'[profile.default]\naddress = "{harness.server.address}"\n',
        UNIT: FILES[UNIT].replace("127.0.0.1:2381", metrics),
        "/var/lib/cloud/data/instance-id": f"{member.name.removeprefix('etcd-')}\n",
    }
    write_files(bare_debian.directory, files)
    shutil.copy(member.binary, bare_debian.directory / "usr/local/bin/etcd")
    [executable] = dist.glob("*.pyz")
    runcmd = run_commands(executable.as_uri(), hashlib.sha256(executable.read_bytes()).hexdigest())
    return f"""
        trap 'systemctl disable --now etcd; rm -rf /var/lib/etcd; journalctl -u etcd -o cat | grep -v ^{{ >&2' EXIT
        id etcd || useradd --system etcd
        export SHIV_ROOT=/var/cache/memberflow
        show() {{ systemctl show etcd --value --property=$1; }}
        {runcmd.replace("https://$address:2380", member.peer_url).replace("https://$address:2379", member.client_url)}
        """


@pytest.mark.timeout(3 * BOOT_TIMEOUT)
def test_first_machine_of_a_group_is_bootstrapped_and_pinned_to_its_cluster(
    bare_debian, dist, harness, etcd_binary, tmp_path
):
    """Follows the setup in docs/autoscaling.md."""
    page = (ROOT / "docs" / "autoscaling.md").read_text()
    bootstrap = re.search(r"```sh\n(.*?)```", page, re.DOTALL)[1]
    pin = re.search(r"`(EXEC_OPTIONS=.*?)`", page)[1]
    member = LocalMember("etcd-i-0abc", etcd_binary, tmp_path)
    script = f"""
        {prepare_machine(bare_debian, dist, harness, "group", member, f"127.0.0.1:{free_port()}")}
        until journalctl --boot -u etcd | grep -q NoMemberResponds; do sleep 0.5; done
        {bootstrap}
        memberflow status group --json >{tmp_path}/status.json
        id=$(python3 -c 'import json; print(json.load(open("{tmp_path}/status.json"))["status"]["cluster_id"])')

        echo {pin.replace("ID", "abc")} >>{ENV_FILE}
        systemctl restart --no-block etcd
        until [ $(show ExecMainStatus) = 2 ]; do sleep 0.2; done
        echo {pin.replace("ID", "$id")} >>{ENV_FILE}
        systemctl restart etcd
        """
    harness.more_tables = f'[clusters.group]\nendpoints = ["{member.client_url}"]\n'
    harness.write_clusters_file()
    try:
        result = bare_debian.boot(script, tmp_path.parent, {"TEMPORAL_ADDRESS": harness.server.address}, timeout=300)
    finally:
        harness.more_tables = ""
    assert result.code == 0, result
    assert "but --cluster-id is abc" in result.stderr, result
    members = json.loads((tmp_path / "status.json").read_text())["status"]["members"]
    assert [entry["name"] for entry in members] == [member.name]


@pytest.mark.timeout(3 * BOOT_TIMEOUT)
@pytest.mark.parametrize("settings", ["flags", "config-file"])
def test_unit_joins_restarts_and_replaces_itself_under_systemd(settings, bare_debian, dist, harness, tmp_path):
    """`systemctl start` returns only once the member votes, and etcd is the unit's main process."""
    cluster = harness.cluster()
    cluster.single_use = True
    new, metrics = cluster.new_member("etcd-i-0abc"), f"127.0.0.1:{free_port()}"
    harness.write_clusters_file()
    first_boot = prepare_machine(bare_debian, dist, harness, cluster.name, new, metrics)
    if settings == "config-file":
        unit = (bare_debian.directory / UNIT[1:]).read_text()
        unit = re.sub(r"\\\n(.*\\\n)*.*", "--config-file /etc/etcd/etcd.yaml", unit, count=1)
        config = {"name": new.name, "data-dir": "/var/lib/etcd", "initial-cluster-state": "new"}
        config |= dict.fromkeys(("listen-peer-urls", "initial-advertise-peer-urls"), new.peer_url)
        config |= dict.fromkeys(("listen-client-urls", "advertise-client-urls"), new.client_url)
        config["listen-metrics-urls"] = f"http://{metrics}"
        write_files(bare_debian.directory, {UNIT: unit, "/etc/etcd/etcd.yaml": yaml.safe_dump(config)})
    watch = f"TEMPORAL_ADDRESS={harness.server.address} memberflow watch {cluster.name} {new.name} --json >{tmp_path}"
    cluster.join(new, "--hold-before", "promote")
    script = f"""
        {first_boot}
        until curl -fs http://{metrics}/livez && [ $(show SubState) != start ]; do sleep 0.2; done
        [ $(show SubState) = start-post ]
        kill -9 $(show MainPID)
        until [ $(show NRestarts) = 1 ] && [ $(show SubState) = start-post ]; do sleep 0.2; done
        TEMPORAL_ADDRESS={harness.server.address} memberflow resume {cluster.name} {new.name}
        systemctl start etcd
        curl -fs http://{metrics}/readyz
        {watch}/joined.json
        readlink /proc/$(systemctl show etcd --property=MainPID --value)/exe

        cp {ENV_FILE} /root/etcd.env
        echo TEMPORAL_ADDRESS=127.0.0.1:1 >>{ENV_FILE}
        systemctl restart etcd
        cp /root/etcd.env {ENV_FILE}

        systemctl stop etcd
        rm -r /var/lib/etcd/member
        systemctl start etcd
        curl -fs http://{metrics}/readyz
        {watch}/replaced.json
        systemctl show etcd --property=ActiveState,NRestarts
        """
    result = bare_debian.boot(script, tmp_path.parent, {}, timeout=BOOT_TIMEOUT)
    assert result.code == 0, result
    assert {"/usr/local/bin/etcd", "ActiveState=active", "NRestarts=0"} <= set(result.stdout.splitlines()), result
    joined, replaced = (json.loads((tmp_path / f"{name}.json").read_text()) for name in ("joined", "replaced"))
    assert joined["outcome"] == "promoted"
    assert replaced["outcome"] == "replaced"
    voter_ids = {f"{member.ID:x}" for member in cluster.member_list() if not member.isLearner}
    assert len(voter_ids) == 4
    assert joined["member_id"] not in voter_ids
    assert replaced["member_id"] in voter_ids


@pytest.mark.parametrize("checksum_matches", [True, False])
def test_executable_installed_only_if_checksum_matches(tmp_path, checksum_matches):
    """cloud-init runs all `runcmd` lines as a single shell script, which must stop at a checksum mismatch."""
    program, installed, started = (tmp_path / name for name in ("program", "memberflow", "started"))
    program.write_text("#!/bin/sh\n")
    (tmp_path / "systemctl").write_text(f"#!/bin/sh\ntouch {started}\n")
    (tmp_path / "systemctl").chmod(0o755)
    checksum = hashlib.sha256(program.read_bytes()).hexdigest() if checksum_matches else "1" * 64
    script = run_commands(program.as_uri(), checksum).replace("/usr/local/bin/memberflow", str(installed))
    (tmp_path / "instance-id").write_text("i-0abc\n")
    script = re.sub("/var/lib/cloud/data|/etc/etcd", str(tmp_path), script)
    result = run("sh", "-c", script, env={"PATH": f"{tmp_path}:/usr/bin:/bin"})
    assert (result.code == 0) == checksum_matches, result
    assert started.exists() == checksum_matches, result
    assert os.access(installed, os.X_OK) == checksum_matches, result
