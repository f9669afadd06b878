"""The README's walkthrough, followed in order on a cluster with TLS, prints the output that it shows."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from machine import Machine

from support.env_files import read_env_file
from support.harness.core import eventually
from support.harness.secure_cluster import SecureCluster
from support.repository import ROOT

PAGES = "".join((ROOT / page).read_text() for page in ("README.md", "docs/clients.md", "docs/maintenance.md"))
DEV_SERVER_NOTICE = "Starting a local Temporal dev server and a worker. They stop when idle."
# The lines of a transcript that go to stderr. All others go to stdout.
STDERR_LINE = re.compile(
    rf"^(?:{re.escape(DEV_SERVER_NOTICE)}|Temporal UI: .*|Running preflight checks|\[\d/\d\] .*| {{6}}.*)\n",
    re.MULTILINE,
)
# Durations, deadlines, the link to a change, and the IDs, roles, sizes and padding in a table.
VARIABLE = re.compile(
    r"(?<=etcd-\d)  +[0-9a-f]+ +(?:leader|voter) +|(?<=healthy)  +[\d.]+ \w+|(?<=ID)  +ROLE +|"
    r"\(\d+(?:\.\d)?s\)|\d\d:\d\d:\d\d \S+|http://\w+\.localhost:\d+/namespaces/default/workflows/\S+"
)


def transcripts():
    """Yield each command in the pages' console blocks, with its output."""
    for block in re.findall(r"^```console\n(.*?)^```", PAGES, re.MULTILINE | re.DOTALL):
        for transcript in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
            yield transcript.partition("\n")[::2]


@pytest.fixture
def cluster(etcd_binary, tmp_path):
    """Three voters with TLS, one of which is dead."""
    cluster = SecureCluster(tmp_path, etcd_binary, days=300)
    cluster.start(auth=False)
    cluster.members[2].kill()
    yield cluster
    cluster.stop()


@pytest.fixture
def machine(harness, cluster):
    """A machine that is configured for etcdctl and has no clusters file."""
    machine, access = Machine(harness), cluster.access
    etcdctl = {"CACERT": access.ca, "CERT": access.cert, "KEY": access.key, "ENDPOINTS": ",".join(access.endpoints)}
    machine.env |= {f"ETCDCTL_{name}": str(value) for name, value in etcdctl.items()}
    machine.env["MEMBERFLOW_CLUSTERS"] = str(machine.state / "clusters.toml")
    yield machine
    machine.destroy()


def test_output_matches_readme(machine, cluster):
    """Apart from addresses, IDs and times, stdout matches exactly. stderr may have extra lines about retries."""
    new_members, env_file = (
        {name: cluster.new_member(name) for name in ("etcd-4", "etcd-5", "etcd-6")},
        machine.state / "join.env",
    )
    cluster.members += new_members.values()
    substitutions = {
        **{f"https://10.0.0.1{number}:2379": m.client_url for number, m in enumerate(cluster.members, 1)},
        **{f"https://10.0.0.1{name[-1]}:2380": member.peer_url for name, member in new_members.items()},
        "d283f2918b8c5791": next(m.id for m in cluster.check_status().members if m.name == "etcd-3"),
        "cdf818194e3a8c32": cluster.check_status().cluster_id,
        "/etc/memberflow/clusters.toml": machine.env["MEMBERFLOW_CLUSTERS"],
        "join.env": str(env_file),
    }
    subcommands = []
    status, refusal, setup, replace, watch, join, *other_pages = transcripts()
    for transcript in (setup, status, refusal, replace, watch, *other_pages, join):
        command, output = (re.sub("|".join(substitutions), lambda m: substitutions[m[0]], text) for text in transcript)
        arguments = shlex.split(command)[1:]
        if "--env-file" in arguments:
            env_file.unlink(missing_ok=True)
        if arguments[0] == "ok-to-stop":
            arguments += ["--min-uptime", "0s"]  # the members have only just started
        running = machine.command(*arguments)
        if arguments[0] in ("watch", "join"):
            eventually(lambda running=running: "to start" in running.stderr_so_far(), "the wait for the new member")
            new_members[arguments[2]].start(read_env_file(env_file))
        result = running.wait()

        subcommands.append(arguments[0])
        if transcript is refusal:
            assert result.code == 5, result
            assert " ".join(output.removesuffix("…\n").split()) in result.stderr, result  # the README wraps the line
            continue
        assert result.code == 0, result
        assert (DEV_SERVER_NOTICE in result.stderr) == (DEV_SERVER_NOTICE in output), result
        assert VARIABLE.sub("X", result.stdout) == VARIABLE.sub("X", STDERR_LINE.sub("", output)), result
        progress = STDERR_LINE.findall(VARIABLE.sub("X", output))
        assert [line for line in progress if line not in VARIABLE.sub("X", result.stderr)] == [], result
    assert subcommands == ["setup", "status", "remove", "replace", "watch", "status", "ok-to-stop", "join"]

    run_pipeline(machine, new_members["etcd-6"])


def run_pipeline(machine, new_member):
    """Run the README's pipeline twice. `scp` copies within the directory, and `ssh` tells the test to start etcd."""
    [pipeline] = re.findall(r"^```sh\n([^`]*--json[^`]*)^```", PAGES, re.MULTILINE)
    stubs = 'scp() { cp "$1" copied.env; }\nssh() { touch started; }\n'
    script = stubs + pipeline.replace("https://10.0.0.16:2380", new_member.peer_url)
    env = machine.env | {"PATH": f"{Path(sys.executable).parent}:{machine.env['PATH']}"}
    with subprocess.Popen(["sh", "-c", script], cwd=machine.state, env=env) as shell:
        eventually(lambda: (machine.state / "started").exists() or shell.poll(), "the pipeline to start etcd", 120)
        new_member.start(read_env_file(machine.state / "copied.env"))
    assert shell.returncode == 0
    assert json.loads((machine.state / "outcome.json").read_text())["outcome"] == "promoted"

    subprocess.run(["sh", "-c", script], cwd=machine.state, env=env, timeout=120, check=True)
    assert json.loads((machine.state / "outcome.json").read_text())["outcome"] == "already-voter"
