"""
The `--json` output has exactly the fields that `docs/reference.md` documents, with the documented types.

`docs/public-interface.txt` records those tables, so this is what holds the commands to it.
"""

from __future__ import annotations

import json

import pytest
from machine import Machine

from support.checks.json_fields import documented_fields, printed_fields
from support.env_files import read_env_file
from support.harness.core import eventually
from tools.write_reference import OUTCOME_FIELDS

DOCUMENTED = documented_fields()
#: The commands that manage the local dev server, or use it.
LOCAL_COMMANDS = ("fetch", "setup", "up", "down")


def assert_documented(table, *outputs):
    """Assert that every value is of its documented type, and that each documented field has one that is not null."""
    documented = DOCUMENTED[table]
    printed = {field for output in outputs for field in printed_fields(output, documented)}
    unexpected = {(path, kind) for path, kind in printed if kind not in documented.get(path, "").split(" or ")}
    missing = documented.keys() - {path for path, kind in printed if kind != "null"}
    assert unexpected == set(), f"the table `{table}` in docs/reference.md"
    assert missing == set(), f"the table `{table}` in docs/reference.md"


@pytest.fixture
def machine(harness):
    machine = Machine(harness)
    machine.env["MEMBERFLOW_CLUSTERS"] = str(machine.state / "clusters.toml")
    yield machine
    machine.destroy()


def test_local_commands_print_the_documented_fields(harness, machine):
    arguments = {"setup": ("prod", "--endpoints", harness.cluster().endpoints()[0]), "up": ("--detach",)}
    for command in LOCAL_COMMANDS:
        result = machine.run(command, *arguments.get(command, ()), "--json")
        assert result.code == 0, result
        assert_documented(command, result.json)


def test_cluster_commands_print_the_documented_fields(harness, dedicated, tmp_path):
    """The clusters have an alarm, a warning, a problem and an open change, so that no list is empty."""
    outputs = {table: [] for table in DOCUMENTED.keys() - LOCAL_COMMANDS}

    def run(table, *args):
        outputs[table].append(dedicated.run(*args, "--json").json)
        return outputs[table][-1]

    prod, full = dedicated.cluster, harness.cluster(1, stable=False)
    full.single_use = dedicated.real.single_use = True
    full.set_alarm(full.id_of(full.members[0]), "NOSPACE")
    run("status CLUSTER", "status", prod, "--check", "--min-uptime", "0s", "--timeout", "1m")
    dedicated.write(prod, more=f"[clusters.{prod}.policy]\nmin_voters = 4")
    with dedicated.file.open("a") as file:
        for name, endpoints in {"full": full.endpoints(), "gone": ["http://127.0.0.1:9"]}.items():
            file.write(f"[clusters.{name}]\nendpoints = {json.dumps(endpoints)}\n")
    voters = list(dedicated.real.members)
    new, members = dedicated.real.new_member(), tmp_path / "members.txt"
    members.write_text("".join(f"{member.name} {member.peer_url}\n" for member in (*voters, new)))
    join = ("join", prod, new.name, "--peer-url", new.peer_url)

    run("Errors", "status", "nowhere")
    run("doctor", "doctor")
    run("status CLUSTER", "status", "full")
    run("ok-to-stop", "ok-to-stop", prod, "etcd-1", "--min-uptime", "0s", "--timeout", "1m")
    run("--dry-run", *join, "--dry-run")
    run("--dry-run", "apply", prod, "--from", str(members), "--dry-run")

    added = dedicated.run(*join, "--hold-before", "promote", "--until", "added", "--json").json
    eventually(lambda: any(c["start_deadline"] for c in run("status CLUSTER", "status", prod)["changes"]), "the wait")
    run("status", "status")
    run("watch CLUSTER", "watch", prod, "--timeout", "1s")
    run("env", "env", prod, new.name)
    printed_env = run("env", "env", prod, new.name, "--env-file", str(tmp_path / "join.env"))
    assert read_env_file(tmp_path / "join.env") == printed_env
    new.start(printed_env)
    eventually(lambda: "approv" in harness.waiting_for(added["workflow_id"]), "the join to wait for approval")
    run("resume", "resume", prod, new.name)
    promoted = dedicated.run("watch", prod, new.name, "--json").json
    refused = dedicated.run("remove", prod, new.name, "--json").json
    eventually(lambda: any(c["seconds"] for c in run("changes", "changes", prod)["changes"]), "visibility")

    for table, printed in outputs.items():
        assert_documented(table, *printed)
    assert [outcome["outcome"] for outcome in (added, promoted, refused)] == ["added", "promoted", "refused"]
    assert {*added, *promoted, *refused} - {*OUTCOME_FIELDS} == set()
