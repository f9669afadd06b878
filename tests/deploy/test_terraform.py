"""Follows the OpenTofu procedure in docs/provisioning.md. A machine is an etcd process, and its disk is a directory."""

from __future__ import annotations

import json
import re
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest
from provisioning import code_blocks

from support.harness.core import eventually
from support.harness.etcd_tools import skip_unavailable
from support.harness.relay import Fault

BINARY = shutil.which("tofu") or shutil.which("terraform")
[ADD, FIRST_BOOT, DELETE] = code_blocks("## OpenTofu and Terraform")
CONFIGURATION = """
variable "disks" {
  type = map(string)
}

resource "terraform_data" "disk" {
  for_each = var.disks
  input    = each.value
  provisioner "local-exec" {
    command = "mkdir -p ${self.input}"
  }
  provisioner "local-exec" {
    when    = destroy
    command = "rm -r ${self.input}"
  }
}

resource "terraform_data" "machine" {
  for_each   = var.disks
  depends_on = [terraform_data.disk]
  provisioner "local-exec" {
    command = <<-EOT
      (
      FIRST_BOOT
      ) >${each.key}.log 2>&1 &
      echo $! >${each.key}.pid
    EOT
  }
  provisioner "local-exec" {
    when    = destroy
    command = "kill -KILL $(cat ${each.key}.pid); rm -f ${each.key}.pid ${each.key}.env"
  }
}
"""


class Terraform:
    """A configuration with the machine of one voter, which has joined a cluster of three other members."""

    def __init__(self, host, cluster):
        self.host = host
        self.cluster = cluster
        self.old, self.new = cluster.new_member("old"), cluster.new_member("new")
        for member in (self.old, self.new):
            host.start_script(member, host.directory / f"{member.name}.env")
            cluster.cleanups.append(lambda member=member: host.kill_pid_in(self._pid_file(member)))
        substitutions = {
            " prod ": f" {cluster.name} ",
            "/etc/etcd/join.env": "${each.key}.env",
            "sleep 5": "sleep 0.2",
            "systemctl enable --now etcd": "./start-${each.key}",
        }
        (host.directory / "main.tf").write_text(CONFIGURATION.replace("FIRST_BOOT", replace(FIRST_BOOT, substitutions)))
        self.commit(self.old)
        join = f"memberflow join prod etcd-3 --peer-url {self.old.peer_url}"
        result = self.paste(f"tofu init && tofu apply && {join}")
        assert result.code == 0, result

    def commit(self, *members):
        """Make these members' names the configuration's keys."""
        disks = {member.name: str(member.directory) for member in members}
        (self.host.directory / "terraform.tfvars.json").write_text(json.dumps({"disks": disks}))

    def paste(self, block, answer="yes"):
        """Run a block in a shell that goes on after a failure, and answer the prompt of `tofu apply`."""
        substitutions = {
            " prod ": f" {self.cluster.name} ",
            "etcd-3": self.old.name,
            "etcd-4": self.new.name,
            "https://10.0.0.14:2380": self.new.peer_url,
        }
        script = f'tofu() {{ echo {answer} | {BINARY} "$@" -no-color; }}\n{replace(block, substitutions)}'
        return self.host.run("sh", "-c", script, cwd=self.host.directory)

    def assert_old_voter_is_intact(self):
        assert self.old.name in self.host.voters(self.cluster)
        assert self.old.is_serving()
        assert (self.old.directory / "member" / "wal").is_dir()

    def assert_replacement_completes(self):
        """Run each block twice, followed by the plain apply of a colleague."""
        self.commit(self.old, self.new)
        for block in (ADD, ADD, "tofu apply"):
            result = self.paste(block)
            assert result.code == 0, result
            assert self.old.name not in self.host.voters(self.cluster)
            assert self.old.directory.exists()
        self.commit(self.new)
        for block in (DELETE, DELETE, "tofu apply"):
            result = self.paste(block)
            assert result.code == 0, result
            assert not self._pid_file(self.old).exists()
            assert not self.old.directory.exists()
        assert self.host.voters(self.cluster) == {member.name for member in (*self.cluster.members[:3], self.new)}
        assert self.new.is_serving()

    def _pid_file(self, member):
        return self.host.directory / f"{member.name}.pid"


def replace(text, substitutions):
    return re.sub("|".join(map(re.escape, substitutions)), lambda match: substitutions[match[0]], text)


@pytest.fixture
def terraform(host, harness):
    if BINARY is None:
        skip_unavailable("neither tofu nor terraform is installed")
    cluster = harness.cluster()
    cluster.single_use = True
    return Terraform(host, cluster)


def test_machine_is_replaced_and_each_block_can_be_repeated(terraform):
    terraform.assert_replacement_completes()


def test_declined_plan_starts_no_replacement(terraform):
    terraform.commit(terraform.old, terraform.new)
    before = len(terraform.cluster.changes())
    result = terraform.paste(ADD, answer="no")
    assert result.code == 1, result
    assert len(terraform.cluster.changes()) == before


def test_refused_replacement_keeps_old_machine_and_disk(terraform):
    """The old member's name is misspelled, which `--ignore-missing` would take for a completed removal."""
    for block, keys in ((ADD, [terraform.old, terraform.new]), (DELETE, [terraform.new])):
        terraform.commit(*keys)
        result = terraform.paste(block.replace("etcd-3", "misspelled"))
        assert result.code == 5, result
        assert "MemberNotFound" in result.stderr, result
        terraform.assert_old_voter_is_intact()


def test_failed_replacement_keeps_old_machine_and_disk_and_can_be_retried(terraform, harness):
    """The learner is rolled back after it has received data. The old key is then deleted too early."""
    cluster, old, new = terraform.cluster, terraform.old, terraform.new
    terraform.commit(old, new)
    cluster.inject(Fault("MemberPromote", "refuse", times=None))
    with ThreadPoolExecutor() as pool:
        adding = pool.submit(terraform.paste, ADD)
        eventually(lambda: adding.done() or not cluster.unused_faults(), "the promotion", 100)
        harness.run("cancel", cluster.name, new.name, timeout=100)
    assert "Rolled back" in adding.result().stderr, adding.result()
    terraform.assert_old_voter_is_intact()

    cluster.clear_faults()
    cluster.policy = {"start_timeout": "2s"}
    harness.write_clusters_file()
    terraform.commit(new)
    result = terraform.paste(DELETE)
    assert result.code == 1, result
    assert "rolled back" in result.stderr, result
    terraform.assert_old_voter_is_intact()

    cluster.policy = {}
    harness.write_clusters_file()
    terraform.commit(old, new)
    resources = [f"'-replace=terraform_data.{kind}[\"etcd-4\"]'" for kind in ("machine", "disk")]
    result = terraform.paste(f"tofu apply {' '.join(resources)}")
    assert result.code == 0, result
    terraform.assert_replacement_completes()
