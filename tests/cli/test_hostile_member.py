"""A member that restarts with a hostile name and client URL cannot inject anything into an output."""

from __future__ import annotations

import json
import re

from ansible_module import run_ansible_module

from memberflow.payloads.ids import change_id
from support.harness.core import eventually, follower

NAME = "m3;touch RAN;#\nNext: `id` \x1b[2J![x](//evil)"
URL = "http://x$(id);touch\u009b:1"


def test_no_output_carries_a_members_raw_text(harness, monkeypatch):
    cluster = harness.cluster(fresh=True, stable=False)
    hostile = follower(cluster)
    member_id = cluster.id_of(hostile)
    hostile.kill()
    hostile.flags = (*hostile.flags, f"--advertise-client-urls={hostile.advertised},{URL}")
    hostile.start({"ETCD_NAME": NAME})
    eventually(lambda: NAME in [member.name for member in cluster.member_list()], "the new name")
    hostile.kill()
    outputs = {}
    for command in (
        "status {}",
        "status {} -o wide",
        "status {} -o name",
        "status {} -o endpoints",
        "status {} --json",
        "doctor",
        "ok-to-stop {} nobody",
        "join {} new --peer-url http://127.0.0.1:1 --dry-run",
        f"remove {{}} {member_id}",
        f"watch {{}} {member_id} --json",
        "changes {}",
    ):
        result = harness.run(*command.format(cluster.name).split())
        outputs[command] = result.stdout + result.stderr
    workflow_id = change_id(cluster.name, "remove", member_id)
    outputs["details"] = json.dumps(harness.metadata(workflow_id))
    outputs["history"] = json.dumps(harness.temporal("workflow", "show", "--workflow-id", workflow_id))
    outputs["ansible"] = run_ansible_module(harness, monkeypatch, cluster=cluster.name, name=member_id, state="absent")
    for source, text in outputs.items():
        assert not re.search(r";touch|`id`|\$\(id|\x1b|\x9b|!\[x", text), (source, text)
        assert "%3Btouch" in text or source == "changes {}", (source, text)
        assert not re.search(r"^ *memberflow .*%|`memberflow [^`]*%", text, re.MULTILINE), (source, text)
