"""Validates the user data in deploy/provisioning/cloud-init, and runs its join unit against a real cluster."""

from __future__ import annotations

import hashlib
import os
import re
import shlex
import shutil
import sys
from collections import defaultdict
from pathlib import Path

import pytest
import yaml
from provisioning import EXAMPLES, run

from support.harness.etcd_tools import skip_unavailable

USER_DATA = EXAMPLES / "cloud-init" / "user-data.yaml"
CONFIG = yaml.safe_load(USER_DATA.read_text())
FILES = {file["path"]: file["content"] for file in CONFIG["write_files"]}
UNIT_DIRECTORY = "/etc/systemd/system"


def parse_unit(name):
    """Return the values of each key in a unit file, in order."""
    settings = defaultdict(list)
    for line in FILES[f"{UNIT_DIRECTORY}/{name}"].splitlines():
        if "=" in line and not line.startswith("#"):
            key, value = line.split("=", 1)
            settings[key].append(value)
    return settings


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


def test_units_pass_systemd_analyze(systemd_analyze, tmp_path):
    """The units are verified in a root directory that contains only the programs that they run."""
    for path, content in FILES.items():
        (tmp_path / path[1:]).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path[1:]).write_text(content)
    for program in ("/usr/local/bin/etcd", "/usr/local/bin/memberflow", "/bin/sh", "/bin/systemctl"):
        (tmp_path / program[1:]).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / program[1:]).write_text("#!/bin/sh\n")
        (tmp_path / program[1:]).chmod(0o755)
    shutil.copytree("/lib/systemd/system", tmp_path / "usr/lib/systemd/system", symlinks=True)
    names = [Path(path).name for path in FILES if path.startswith(UNIT_DIRECTORY)]
    result = run(systemd_analyze, "verify", "--man=no", f"--root={tmp_path}", *names, env={"PATH": "/usr/bin:/bin"})
    assert result.code == 0, result
    assert not [line for line in result.stderr.splitlines() if any(name in line for name in names)], result


class JoinUnit:
    """Runs the commands of memberflow-join.service as systemd would, with a directory as the machine's root."""

    def __init__(self, host, cluster, member):
        self.host, self.member = host, member
        self.root = host.directory / "root"
        for directory in ("etc/etcd", "run", "var/lib/etcd"):
            (self.root / directory).mkdir(parents=True, exist_ok=True)
        self.variables = {"CLUSTER": cluster.name, "NAME": member.name, "PEER_URL": member.peer_url}

    @property
    def member_env(self):
        return self.root / "etc/etcd/join.env"

    def run(self):
        """Return the result of the first failed command, or else of the last. Return None if the unit is skipped."""
        join = parse_unit("memberflow-join.service")
        (condition,) = join["ConditionPathExists"]
        if Path(self._localize(condition.removeprefix("!"))).exists():
            return None
        for command in join["ExecStart"]:
            expanded = re.sub(r"\$\{(\w+)\}", lambda match: self.variables[match[1]], command).replace("$$", "$")
            argv = [self._localize(word) for word in shlex.split(expanded)]
            if argv[0] == "/bin/systemctl":
                assert argv[1:] == ["enable", "--now", "--no-block", "etcd.service"]
                self.host.start_member(self.member, self.member_env)
                continue
            result = self.host.run(*argv, **self.variables)
            if result.code:
                return result
        return result

    def _localize(self, text):
        text = re.sub(r"(?<![\w.])/(etc|run|var)/", rf"{self.root}/\1/", text)
        return text.replace("/usr/local/bin/memberflow", str(Path(sys.executable).with_name("memberflow")))


def test_join_unit_makes_machine_a_voter(host, harness):
    """On later boots, the unit fails if the data directory is missing, and is skipped if it exists."""
    cluster = harness.cluster()
    new = cluster.new_member()
    join_unit = JoinUnit(host, cluster, new)
    first_boot = join_unit.run()
    assert first_boot.code == 0, first_boot
    assert new.name in host.voters(cluster)

    boot_without_data = join_unit.run()
    assert boot_without_data.code == 5, boot_without_data
    assert "its data directory is missing" in boot_without_data.stdout

    (join_unit.root / "var/lib/etcd/member").mkdir()
    assert join_unit.run() is None


def test_units_agree_on_env_file_and_data_directory():
    join, etcd = parse_unit("memberflow-join.service"), parse_unit("etcd.service")
    (env_file,) = re.findall(r"--env-file (\S+)", join["ExecStart"][0])
    assert env_file in etcd["EnvironmentFile"]
    assert "ETCD_DATA_DIR=/var/lib/etcd\n" in FILES["/etc/etcd/etcd.env"]
    assert join["ConditionPathExists"] == ["!/var/lib/etcd/member"]


@pytest.mark.parametrize("checksum_matches", [True, False])
def test_executable_installed_only_if_checksum_matches(tmp_path, checksum_matches):
    """cloud-init runs all `runcmd` lines as a single shell script, which must stop at a checksum mismatch."""
    program, installed, started = (tmp_path / name for name in ("program", "memberflow", "started"))
    program.write_text("#!/bin/sh\n")
    (tmp_path / "systemctl").write_text(f"#!/bin/sh\ntouch {started}\n")
    (tmp_path / "systemctl").chmod(0o755)
    checksum = hashlib.sha256(program.read_bytes()).hexdigest() if checksum_matches else "1" * 64
    script = (
        "\n".join(CONFIG["runcmd"]).replace("/usr/local/bin/memberflow", str(installed)).replace("0" * 64, checksum)
    )
    script = re.sub(r"https://\S+", program.as_uri(), script)
    result = run("sh", "-c", script, env={"PATH": f"{tmp_path}:/usr/bin:/bin"})
    assert (result.code == 0, started.exists(), os.access(installed, os.X_OK)) == (checksum_matches,) * 3, result
