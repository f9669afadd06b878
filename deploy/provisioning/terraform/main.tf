# Keeps the membership of an existing etcd cluster in sync with your machines. For example:
#
#   module "members" {
#     source  = "./terraform"
#     cluster = "prod"
#     members = { for machine in aws_instance.etcd : machine.id => "https://${machine.private_ip}:2380" }
#   }
#
# A new member joins before the old one is removed, unless the old one is down. An old machine is destroyed only after
# its member has been removed. `terraform destroy` does not remove members: it destroys all machines at once, and the
# cluster with them.
#
# Warning: every member that is not in `members` is removed, including members added by hand, and `terraform plan` cannot
# show these removals. To preview them, write the planned members to a file, one "NAME PEER_URL" per line, and run
# `memberflow apply prod --from members.txt --prune --dry-run`.
#
# Replacing every machine at once is refused, because clients that know only the old addresses would be cut off. Give
# them the old and the new endpoints, then apply again with `clients_updated = true`. Reset it to false afterward.
#
# On first boot, each machine must wait for its member env and then start etcd:
#
#   until memberflow env prod "$(cat /var/lib/cloud/data/instance-id)" --env-file /etc/etcd/join.env; do sleep 5; done
#   systemctl enable --now etcd
#
# The machines and the host that runs Terraform or OpenTofu need `memberflow` on PATH and a Temporal profile. That
# makes each of them a caller, so give the cluster its own namespace and an `allow` table (docs/security.md).
terraform {
  required_version = ">= 1.4"
}

variable "cluster" {
  description = "Name of the cluster in the workers' clusters file."
  type        = string
}

variable "members" {
  description = "Map of member names to peer URLs. A replacement machine must have a new name and a new address."
  type        = map(string)
}

variable "clients_updated" {
  description = "Confirms that etcd's clients have the new members' endpoints. Required to replace every machine at once."
  type        = bool
  default     = false
}

resource "terraform_data" "members" {
  triggers_replace = [var.cluster, var.members]

  provisioner "local-exec" {
    command = "echo \"$MEMBERS\" | memberflow apply \"$CLUSTER\" --from - --prune --yes${var.clients_updated ? " --clients-updated" : ""}"
    environment = {
      CLUSTER = var.cluster
      MEMBERS = join("\n", [for name, peer_url in var.members : "${name} ${peer_url}"])
    }
  }

  # Terraform propagates this setting to the machines, so new ones are created first and old ones are destroyed last.
  lifecycle {
    create_before_destroy = true
  }
}
