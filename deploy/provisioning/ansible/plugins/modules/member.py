#!/usr/bin/python
"""Ansible module that manages an etcd cluster member through the memberflow CLI."""

from __future__ import annotations

import json
from typing import Any, NoReturn
from urllib.parse import urlsplit

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = """
module: member
short_description: Add, replace or remove an etcd cluster member
version_added: 0.1.0
author: memberflow
description:
  - Runs the C(memberflow) CLI on the task's host, which needs a Temporal profile or C(TEMPORAL_ADDRESS), but not etcd.
  - In check mode, runs the CLI with C(--dry-run) and fails if the change would be refused.
options:
  cluster:
    description: Name of the cluster in the workers' clusters file.
    type: str
    required: true
  name:
    description: Name of the member.
    type: str
    required: true
  state:
    description: Whether the member should be a voter (C(present)) or be removed from the cluster (C(absent)).
    type: str
    choices: [present, absent]
    default: present
  peer_urls:
    description:
      - Peer URLs of the member. Required with C(state=present).
      - With C(state=absent), the task fails if no member has C(name), but one has one of these URLs. A member is never
        removed by its URL.
    type: list
    elements: str
    default: []
  replaces:
    description: Hex ID of the old member to replace. The old member is removed in the same change.
    type: str
  clients_updated:
    description: Confirms that etcd's clients have the new endpoint. Required to move the only voter to another host.
    type: bool
    default: false
  until:
    description: Return once the learner is added and can be started (C(added)), or when the change ends (C(done)).
    type: str
    choices: [added, done]
    default: done
  timeout:
    description: How long to wait for the change. If the timeout expires, the change continues in the background.
    type: str
    default: 1h
"""

EXAMPLES = """
- name: Add etcd-4 as a voter
  memberflow.etcd.member:
    cluster: prod
    name: etcd-4
    peer_urls: ["https://10.0.0.14:2380"]

- name: Replace a dead member with etcd-4
  memberflow.etcd.member:
    cluster: prod
    name: etcd-4
    peer_urls: ["https://10.0.0.14:2380"]
    replaces: 8e9e05c52164694d

- name: Remove etcd-3
  memberflow.etcd.member:
    cluster: prod
    name: etcd-3
    state: absent
"""

RETURN = """
outcome:
  description: Outcome of the change, as in the C(outcome) field of the CLI's JSON output.
  returned: success, except in check mode
  type: str
  sample: promoted
member_env:
  description: The C(ETCD_*) environment variables for the new member's first start.
  returned: when C(until=added) and the new member is waiting to be started
  type: dict
"""

ARGUMENT_SPEC = {
    "cluster": {"type": "str", "required": True},
    "name": {"type": "str", "required": True},
    "state": {"type": "str", "choices": ["present", "absent"], "default": "present"},
    "peer_urls": {"type": "list", "elements": "str", "default": []},
    "replaces": {"type": "str"},
    "clients_updated": {"type": "bool", "default": False},
    "until": {"type": "str", "choices": ["added", "done"], "default": "done"},
    "timeout": {"type": "str", "default": "1h"},
}


def replace_hint(old_member: str) -> str:
    """Return this module's equivalent of a hint to run `memberflow replace`."""
    return f"set the option `replaces: {old_member}` (`member_replaces` in the role)"


def format_reason(message: str, hint: str | None) -> str:
    """Return the message, followed by the hint if there is one."""
    return f"{message} ({hint})" if hint else message


def report_warnings(module: AnsibleModule, output: dict[str, Any]) -> None:
    """Report the warnings in a command's JSON output as Ansible warnings."""
    for warning in output.get("warnings", []):
        # The outcome of a change lists strings, whereas `status` lists {code, message, hint} objects.
        module.warn(warning if isinstance(warning, str) else format_reason(warning["message"], warning["hint"]))
    for check in output.get("checks", []):
        if check["verdict"] == "warn":
            module.warn(format_reason(check["reason"], check["hint"]))


def fail_from_output(module: AnsibleModule, exit_code: int, output: dict[str, Any], stderr: str) -> NoReturn:
    """Fail the task with the reason and hint from the JSON output of an unsuccessful command."""
    refusal = next((check for check in output.get("checks", []) if check["verdict"] == "refuse"), {})
    reason = output.get("error") or output.get("reason") or refusal.get("reason") or stderr
    message = format_reason(reason, output.get("hint") or refusal.get("hint"))
    failure = output.get("failure") or refusal.get("failure")
    if failure == "TooFewVoters" and module.params["state"] == "absent":
        old_member = output.get("member_id") or module.params["name"]
        message += f". To replace the member instead, add a new one and {replace_hint(old_member)}"
    if failure == "ClientsNotUpdated":
        message += ". In Ansible, set the option `clients_updated: true` (`member_clients_updated` in the role)"
    module.fail_json(msg=message, rc=exit_code, output=output)


def run_memberflow(module: AnsibleModule, *args: str) -> dict[str, Any]:
    """Run a memberflow command, report its warnings and return its JSON output. Fail the task if the command fails."""
    exit_code, stdout, stderr = module.run_command(["memberflow", *args, "--json"])
    try:
        output = json.loads(stdout)
    except ValueError:
        module.fail_json(msg=stderr or stdout or f"memberflow exited with code {exit_code}", rc=exit_code)
    report_warnings(module, output)
    if exit_code != 0:
        fail_from_output(module, exit_code, output, stderr)
    return output


def build_change_args(params: dict[str, Any], members: list[dict[str, Any]]) -> list[str]:
    """Return the CLI arguments for the requested change, given the current members."""
    cluster = params["cluster"]
    name = params["name"]
    if params["state"] == "absent":
        return ["remove", cluster, name, "--ignore-missing"]
    url_args = [arg for url in params["peer_urls"] for arg in ("--peer-url", url)]
    if not params["replaces"]:
        return ["join", cluster, name, *url_args]
    # Stay idempotent after Temporal's retention period, when there is no longer a record of the old member's removal.
    is_voter = any(member["name"] == name and not member["is_learner"] for member in members)
    args = ["replace", cluster, params["replaces"], name, *url_args]
    if is_voter:
        args.append("--ignore-missing")
    if params["clients_updated"]:
        args.append("--clients-updated")
    return args


def expected_members(params: dict[str, Any], members: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the member list as it will be after the requested change."""
    name = params["name"]
    urls = params["peer_urls"]
    old_member = name if params["state"] == "absent" else params["replaces"]
    remaining = [member for member in members if old_member not in (member["name"], member["id"])]
    if params["state"] == "absent":
        return remaining
    placeholder = {"name": name, "id": "(new)", "peer_urls": urls}
    new_member = next((member for member in remaining if set(member["peer_urls"]) & set(urls)), placeholder)
    others = [member for member in remaining if member is not new_member]
    return [*others, {**new_member, "is_learner": False}]


def addresses_of(urls: list[str]) -> set[str]:
    """Return the host and port of each URL. The scheme is irrelevant: only one process can listen on a port."""
    return {urlsplit(url).netloc.lower() for url in urls}


def fail_if_peer_url_is_in_use(module: AnsibleModule, members: list[dict[str, Any]]) -> None:
    """Fail a removal that has found nothing to remove, if the host's member may be listed under another name."""
    addresses = addresses_of(module.params["peer_urls"])
    for member in members:
        if not member["is_zombie"] and addresses & addresses_of(member["peer_urls"]):
            message = (
                f"{module.params['name']} is not a member, but {member['name'] or 'a member that has not started'} "
                f"({member['id']}) has its peer URL. To remove that member, pass its ID as `name` (`member_name` in "
                "the role). If it is a successor, omit `peer_urls` (`member_peer_urls` in the role), or take this host "
                "out of the inventory"
            )
            module.fail_json(msg=message)


def format_members(members: list[dict[str, Any]]) -> str:
    """Format the members for diff mode, sorted and one per line."""
    lines = []
    for member in members:
        role = "learner" if member["is_learner"] else "voter"
        urls = " ".join(member["peer_urls"])
        lines.append(f"{member['name']} {member['id']} {role} {urls}\n")
    return "".join(sorted(lines))


def main() -> None:
    """Run the module."""
    module = AnsibleModule(ARGUMENT_SPEC, supports_check_mode=True, required_if=[("state", "present", ["peer_urls"])])
    params = module.params
    members = run_memberflow(module, "status", params["cluster"])["status"]["members"]
    diff = {"before": format_members(members), "after": format_members(expected_members(params, members))}
    change_args = build_change_args(params, members)
    if module.check_mode:
        checks = run_memberflow(module, *change_args, "--dry-run")["checks"]
        would_remove = any(check["name"] in ("removal", "running") for check in checks)
        if params["state"] == "absent" and not would_remove:
            fail_if_peer_url_is_in_use(module, members)
        module.exit_json(changed=diff["before"] != diff["after"], diff=diff)
    returns_when_added = params["state"] == "present" and params["until"] == "added"
    until_args = ["--until", "added"] if returns_when_added else []
    output = run_memberflow(module, *change_args, *until_args, "--timeout", params["timeout"])
    if output["outcome"] == "already-removed":
        # Another client may have removed the member since it was listed.
        fail_if_peer_url_is_in_use(module, [member for member in members if member["id"] != output["member_id"]])
    was_replaced = output["outcome"] == "replaced" and not output["attempts"]
    was_voter = output["outcome"] == "already-voter" or was_replaced
    # With `until: added`, the caller has yet to start etcd, so a voter that is down is only a warning.
    if was_voter and not output.get("verified") and not returns_when_added:
        message = (
            f"{params['name']} is already a voter, but could not be verified as healthy. If its data directory is "
            f"intact, start etcd with it. If the data is lost, {replace_hint(output['member_id'])}"
        )
        module.fail_json(msg=message, output=output)
    extra_results = {}
    if output["outcome"] == "added":
        # A join may have attached to a running replacement, so take the operation from the workflow ID.
        operation = output["workflow_id"].split(":")[2]
        env_args = ["env", params["cluster"], params["name"], "--operation", operation]
        extra_results["member_env"] = run_memberflow(module, *env_args)
    changed = not was_voter and output["outcome"] != "already-removed"
    module.exit_json(changed=changed, outcome=output["outcome"], diff=diff, **extra_results)


if __name__ == "__main__":
    main()
