"""Runs the module in deploy/provisioning/terraform. Each machine is simulated by a process with its own address."""

from __future__ import annotations

import json
import re
import shutil

from provisioning import EXAMPLES

from support.harness.etcd_tools import skip_unavailable
from support.policies import LOOSE

TERRAFORM = EXAMPLES / "terraform"
BINARY = shutil.which("tofu") or shutil.which("terraform")
# The loopback address of the machine with the given ID.
ADDRESS = 'format("127.%d.%d.%d", [for at in [0, 2, 4] : parseint(substr(ID, at, 2), 16)]...)'
CONFIGURATION = """
variable "machines" {
  type = set(string)
}

variable "updated" {
  type = bool
}

resource "terraform_data" "machine" {
  for_each = var.machines
  provisioner "local-exec" {
    command = "BOOT ${self.id} ${ADDRESS_OF_SELF}"
  }
}

module "members" {
  source  = "./terraform"
  cluster = "CLUSTER"
  members = merge(OTHERS, { for each in terraform_data.machine : each.id => "http://${ADDRESS_OF_EACH}:2380" })

  clients_updated = var.updated
}
"""


class Terraform:
    """A configuration that uses the example module, with machines that boot as the module's comment describes."""

    def __init__(self, host, cluster, kept_members):
        if BINARY is None:
            skip_unavailable("neither tofu nor terraform is installed")
        self.host = host
        self.directory = host.directory / "configuration"
        shutil.copytree(TERRAFORM, self.directory / "terraform")
        placeholders = {
            "BOOT": str(self._boot_script(cluster.name)),
            "CLUSTER": cluster.name,
            "OTHERS": json.dumps({member.name: member.peer_url for member in kept_members}),
            "ADDRESS_OF_SELF": ADDRESS.replace("ID", "self.id"),
            "ADDRESS_OF_EACH": ADDRESS.replace("ID", "each.id"),
        }
        text = re.sub("|".join(placeholders), lambda match: placeholders[match[0]], CONFIGURATION)
        (self.directory / "main.tf").write_text(text)
        cluster.cleanups.append(self._stop_machines)
        self.run("init")

    def run(self, *args, machines=("web-6",), updated=False, code=0):
        (self.directory / "terraform.tfvars.json").write_text(json.dumps({"machines": machines, "updated": updated}))
        result = self.host.run(BINARY, *args, "-input=false", "-no-color", cwd=self.directory)
        assert result.code == code, result
        return result.stdout

    def _boot_script(self, cluster):
        """Write a script that runs the documented boot commands in the background, given a machine ID and address."""
        example = (TERRAFORM / "main.tf").read_text()
        lines = re.findall(r"^#   (until .*|systemctl .*)$", example, re.MULTILINE)
        directory = self.host.directory
        etcd = (
            f"set -a; . {directory}/$1.env; exec {self.host.harness.binary} --data-dir {directory}/$1.etcd"
            " --listen-peer-urls http://$2:2380 --listen-client-urls http://$2:2379 --advertise-client-urls http://$2:2379"
        )
        substitutions = {
            "prod": cluster,
            '"$(cat /var/lib/cloud/data/instance-id)"': '"$1"',
            "/etc/etcd/join.env": f"{directory}/$1.env",
            "sleep 5": "sleep 0.2",
            "systemctl enable --now etcd": etcd,
        }
        boot = re.sub("|".join(map(re.escape, substitutions)), lambda match: substitutions[match[0]], "\n".join(lines))
        script = directory / "boot"
        script.write_text(f"#!/bin/sh\n({boot}) >{directory}/$1.log 2>&1 &\necho $! >{directory}/$1.pid\n")
        script.chmod(0o755)
        return script

    def _stop_machines(self):
        for file in self.host.directory.glob("*.pid"):
            self.host.kill_pid_in(file)


def test_replacing_machine_replaces_its_member(host, harness):
    """The machine is created, replaced twice and destroyed. Its old member is removed each time."""
    cluster = harness.cluster()
    initial_voters = host.voters(cluster)
    terraform = Terraform(host, cluster, cluster.members)
    earlier_members = set()
    for options in ((), *[('-replace=terraform_data.machine["web-6"]',)] * 2):
        terraform.run("apply", "-auto-approve", *options)
        [new] = host.voters(cluster) - initial_voters
        assert new not in earlier_members
        earlier_members.add(new)
    terraform.run("plan", "-detailed-exitcode")
    terraform.run("apply", "-auto-approve", machines=())
    assert host.voters(cluster) == initial_voters
    assert len(cluster.member_list()) == len(initial_voters)


def test_two_machines_are_added_at_once_and_a_dead_one_is_replaced(host, harness):
    cluster = harness.cluster()
    cluster.single_use = True
    initial_voters = host.voters(cluster)
    terraform = Terraform(host, cluster, cluster.members)
    machines = ("web-6", "web-7")
    terraform.run("apply", "-auto-approve", machines=machines)
    assert len(host.voters(cluster)) == 5

    dead = min(host.voters(cluster) - initial_voters)
    state = json.loads((terraform.directory / "terraform.tfstate").read_text())
    instances = [instance for resource in state["resources"] for instance in resource["instances"]]
    [key] = [instance["index_key"] for instance in instances if instance["attributes"]["id"] == dead]
    host.kill_pid_in(host.directory / f"{dead}.pid")
    terraform.run("apply", "-auto-approve", f'-replace=terraform_data.machine["{key}"]', machines=machines)
    assert dead not in host.voters(cluster)
    assert len(host.voters(cluster)) == 5


def test_replacing_every_machine_requires_clients_updated(host, harness):
    """The refused run creates the new machine. The old one is destroyed only after the next run has replaced it."""
    cluster = harness.cluster(1, fresh=True)
    cluster.policy = LOOSE
    harness.write_clusters_file()
    terraform = Terraform(host, cluster, ())
    terraform.run("apply", "-auto-approve", updated=True)
    refused = terraform.run("apply", "-auto-approve", '-replace=terraform_data.machine["web-6"]', code=1)
    assert "ClientsNotUpdated" in refused, refused
    assert re.search(r"machine.*Destroying", refused) is None, refused
    applied = terraform.run("apply", "-auto-approve", updated=True)
    assert re.search(r"members: Creation complete(?s:.*)machine.*Destroying", applied), applied
