#!/usr/bin/python
"""Ansible module: a member of an etcd cluster, through memberflow's command line."""

from __future__ import annotations

import json
import re
from typing import Any, NoReturn

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = """
module: member
short_description: Joins, replaces or removes a member of an etcd cluster
version_added: 0.1.0
author: memberflow
description:
  - Runs C(memberflow) on the host of the task. It needs Temporal's address (C(TEMPORAL_ADDRESS)) and nothing of etcd's.
  - Check mode runs it with C(--dry-run), and fails where the change would be refused.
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
    description: Whether the member votes in the cluster, or is gone from it.
    type: str
    choices: [present, absent]
    default: present
  peer_urls:
    description: Peer URLs of the member. Required with C(state=present).
    type: list
    elements: str
    default: []
  replaces:
    description: Hex ID of the member that leaves in the same change.
    type: str
  until:
    description: Return when the member may be started, or when the change is done.
    type: str
    choices: [added, done]
    default: done
  timeout:
    description: How long to wait. The change goes on after it.
    type: str
    default: 1h
"""

EXAMPLES = """
- name: Etcd-4 votes in the cluster
  memberflow.etcd.member:
    cluster: prod
    name: etcd-4
    peer_urls: ["https://10.0.0.14:2380"]

- name: Etcd-4 takes the place of a dead member
  memberflow.etcd.member:
    cluster: prod
    name: etcd-4
    peer_urls: ["https://10.0.0.14:2380"]
    replaces: 8e9e05c52164694d

- name: Etcd-3 is gone
  memberflow.etcd.member:
    cluster: prod
    name: etcd-3
    state: absent
"""

RETURN = """
outcome:
  description: How the change ended, as in the JSON of memberflow.
  returned: not in check mode
  type: str
  sample: promoted
handover:
  description: The ETCD_* values with which the new member has to start.
  returned: with C(until=added), when the member waits for its start
  type: dict
"""

ARGUMENTS = {
    "cluster": {"type": "str", "required": True},
    "name": {"type": "str", "required": True},
    "state": {"type": "str", "choices": ["present", "absent"], "default": "present"},
    "peer_urls": {"type": "list", "elements": "str", "default": []},
    "replaces": {"type": "str"},
    "until": {"type": "str", "choices": ["added", "done"], "default": "done"},
    "timeout": {"type": "str", "default": "1h"},
}


# What the command line advises, and the option that does it here.
REPLACE = re.compile(r"`memberflow replace \S+ (\S+) [^`]*`")
REPLACES = r"the option `replaces: \1` (in the role `member_replaces`)"


def fail(module: AnsibleModule, message: str, **more: Any) -> NoReturn:
    """Ends the task. The message names the options of this module, and not those of the command line."""
    module.fail_json(msg=REPLACE.sub(REPLACES, message), **more)


def ask(module: AnsibleModule, *arguments: str) -> dict[str, Any]:
    """The JSON answer of a command, with its warnings. Ends the task with the command's reason when it fails."""
    code, out, err = module.run_command(["memberflow", *arguments, "--json"])
    try:
        answer = json.loads(out)
    except ValueError:
        module.fail_json(msg=err or out or f"exit {code}", rc=code)
    checks = answer.get("checks", [])
    for warning in [*answer.get("warnings", []), *(c["reason"] for c in checks if c["verdict"] == "warn")]:
        module.warn(warning)
    if code != 0:
        refusal = next((check for check in checks if check["verdict"] == "refuse"), {})
        reason = answer.get("error") or answer.get("reason") or refusal.get("reason") or err
        hint = answer.get("hint") or refusal.get("hint")
        fail(module, f"{reason} ({hint})" if hint else reason, rc=code, answer=answer)
    return answer


def change(params: dict[str, Any], before: list[dict[str, Any]]) -> list[str]:
    """The words of the command line for the change that is asked for."""
    cluster, name = params["cluster"], params["name"]
    if params["state"] == "absent":
        return ["remove", cluster, name, "--ignore-missing"]
    urls = [word for url in params["peer_urls"] for word in ("--peer-url", url)]
    if not params["replaces"]:
        return ["join", cluster, name, *urls]
    # Temporal forgets after a while that the old member has left.
    votes = any(member["name"] == name and not member["is_learner"] for member in before)
    return ["replace", cluster, params["replaces"], name, *urls, *(["--ignore-missing"] if votes else [])]


def expected(params: dict[str, Any], before: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """The members as they are to be."""
    name, urls = params["name"], params["peer_urls"]
    leaving = name if params["state"] == "absent" else params["replaces"]
    after = [member for member in before if leaving not in (member["name"], member["id"])]
    if params["state"] == "absent":
        return after
    new = {"name": name, "id": "(new)", "peer_urls": urls}
    own = next((member for member in after if set(member["peer_urls"]) & set(urls)), new)
    return [*(member for member in after if member is not own), {**own, "is_learner": False}]


def as_text(members: list[dict[str, Any]]) -> str:
    """A line for each member."""
    return "".join(
        sorted(
            f"{member['name']} {member['id']} {'learner' if member['is_learner'] else 'voter'}"
            f" {' '.join(member['peer_urls'])}\n"
            for member in members
        )
    )


def main() -> None:
    """Runs the module."""
    module = AnsibleModule(ARGUMENTS, supports_check_mode=True, required_if=[("state", "present", ["peer_urls"])])
    params = module.params
    before = ask(module, "status", params["cluster"])["status"]["members"]
    diff = {"before": as_text(before), "after": as_text(expected(params, before))}
    words = change(params, before)
    if module.check_mode:
        ask(module, *words, "--dry-run")
        module.exit_json(changed=diff["before"] != diff["after"], diff=diff)
    until = ["--until", "added"] if params["state"] == "present" and params["until"] == "added" else []
    answer = ask(module, *words, *until, "--timeout", params["timeout"])
    if answer["outcome"] == "already-voter" and not answer["verified"]:
        fail(module, "; ".join(answer["warnings"]), answer=answer)
    more = {}
    if answer["outcome"] == "added":
        operation = answer["workflow_id"].split(":")[2]  # a join attaches to a replacement that runs
        more["member_env"] = ask(module, "env", params["cluster"], params["name"], "--operation", operation)
    changed = answer["outcome"] not in ("already-voter", "already-removed")
    module.exit_json(changed=changed, outcome=answer["outcome"], diff=diff, **more)


if __name__ == "__main__":
    main()
