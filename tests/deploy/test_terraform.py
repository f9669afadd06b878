"""deploy/provisioning/terraform, run by Terraform or OpenTofu. A machine is a process with an address of its own."""

from __future__ import annotations

import json
import re
import shutil

from provisioning import EXAMPLES

from support.harness.etcd_tools import skip_unavailable

TERRAFORM = EXAMPLES / "terraform"
BINARY = shutil.which("tofu") or shutil.which("terraform")
# Of the machine with this ID, on loopback.
ADDRESS = 'format("127.%d.%d.%d", [for at in [0, 2, 4] : parseint(substr(ID, at, 2), 16)]...)'
MACHINES = """
variable "machines" {
  type = set(string)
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
}
"""


class Terraform:
    """A configuration with the example's module, and with machines that boot as the example says."""

    def __init__(self, host, cluster):
        self.host = host
        self.directory = host.directory / "configuration"
        shutil.copytree(TERRAFORM, self.directory / "terraform")
        values = {
            "BOOT": str(self._boot_script(cluster.name)),
            "CLUSTER": cluster.name,
            "OTHERS": json.dumps({member.name: member.peer_url for member in cluster.members}),
            "ADDRESS_OF_SELF": ADDRESS.replace("ID", "self.id"),
            "ADDRESS_OF_EACH": ADDRESS.replace("ID", "each.id"),
        }
        text = re.sub("|".join(values), lambda found: values[found[0]], MACHINES)
        (self.directory / "main.tf").write_text(text)
        cluster.cleanups.append(self._switch_off)
        self.run("init")

    def run(self, *words, machines=("web-6",)):
        (self.directory / "terraform.tfvars.json").write_text(json.dumps({"machines": machines}))
        done = self.host.run(BINARY, *words, "-input=false", "-no-color", cwd=self.directory)
        assert done.code == 0, done

    def _boot_script(self, cluster):
        """Runs the lines of the example in the background. Its arguments are the machine's ID and address."""
        example = (TERRAFORM / "main.tf").read_text()
        lines = re.findall(r"^#   (until .*|systemctl .*)$", example, re.MULTILINE)
        folder = self.host.directory
        etcd = (
            f"set -a; . {folder}/$1.env; exec {self.host.harness.binary} --data-dir {folder}/$1.etcd"
            " --listen-peer-urls http://$2:2380 --listen-client-urls http://$2:2379 --advertise-client-urls http://$2:2379"
        )
        changes = {
            "prod": cluster,
            '"$(cat /var/lib/cloud/data/instance-id)"': '"$1"',
            "/etc/etcd/join.env": f"{folder}/$1.env",
            "sleep 5": "sleep 0.2",
            "systemctl enable --now etcd": etcd,
        }
        boot = re.sub("|".join(map(re.escape, changes)), lambda found: changes[found[0]], "\n".join(lines))
        script = folder / "boot"
        script.write_text(f"#!/bin/sh\n({boot}) >{folder}/$1.log 2>&1 &\necho $! >{folder}/$1.pid\n")
        script.chmod(0o755)
        return script

    def _switch_off(self):
        for file in self.host.directory.glob("*.pid"):
            self.host.kill_pid_in(file)


def test_a_replaced_machine_is_a_new_member(host, harness):
    """Twice, and each time the old member leaves. Then the machine is taken away, and its member leaves before it."""
    if BINARY is None:
        skip_unavailable("neither tofu nor terraform is installed")
    cluster = harness.cluster()
    old = host.voters(cluster)
    terraform = Terraform(host, cluster)
    seen = set()
    for options in ((), *[('-replace=terraform_data.machine["web-6"]',)] * 2):
        terraform.run("apply", "-auto-approve", *options)
        [new] = host.voters(cluster) - old
        assert new not in seen
        seen.add(new)
    terraform.run("plan", "-detailed-exitcode")
    terraform.run("apply", "-auto-approve", machines=())
    assert host.voters(cluster) == old
    assert len(cluster.member_list()) == len(old)
