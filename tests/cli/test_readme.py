"""The README's way from a dead member to its successor, on members with TLS: each command, and each answer."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import pytest
from machine import Machine

from support.harness.secure_cluster import SecureCluster

ROOT = Path(__file__).parents[2]
PAGES = "".join((ROOT / page).read_text() for page in ("README.md", "docs/clients.md"))
# On stderr. The rest of each answer is on stdout.
BEGINS = "Temporal and a worker start in the background, and end when unused.\n"
SECONDS = re.compile(r"\(\d+\.\d s\)")


def steps():
    """The commands of the README and of the page that it leads to, each with its answer."""
    for block in re.findall(r"^```console\n(.*?)^```", PAGES, re.MULTILINE | re.DOTALL):
        for step in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
            yield step.partition("\n")[::2]


@pytest.fixture
def cluster(etcd_binary, tmp_path):
    """Three voters with TLS, of which one is dead."""
    made = SecureCluster(tmp_path, etcd_binary, days=300)
    made.start(auth=False)
    made.members[2].kill()
    yield made
    made.stop()


@pytest.fixture
def machine(harness, cluster):
    """A machine where etcdctl works, without a clusters file."""
    machine, access = Machine(harness), cluster.access
    given = {"CACERT": access.ca, "CERT": access.cert, "KEY": access.key, "ENDPOINTS": ",".join(access.endpoints)}
    machine.env |= {f"ETCDCTL_{name}": str(value) for name, value in given.items()}
    machine.env["MEMBERFLOW_CLUSTERS"] = str(machine.state / "clusters.toml")
    yield machine
    machine.destroy()


def test_the_terminal_says_what_the_page_shows(machine, cluster):
    """Word for word, but for addresses and seconds."""
    new, file = cluster.new_member("etcd-4"), machine.state / "join.env"
    cluster.members.append(new)
    names = {
        **{f"https://10.0.0.1{number}:2379": m.client_url for number, m in enumerate(cluster.members, 1)},
        "https://10.0.0.14:2380": new.peer_url,
        "/etc/memberflow/clusters.toml": machine.env["MEMBERFLOW_CLUSTERS"],
        "join.env": str(file),
    }
    asked = []
    for step in steps():
        command, answer = (re.sub("|".join(names), lambda found: names[found[0]], text) for text in step)
        end = machine.run(*shlex.split(command)[1:])
        assert (end.code, BEGINS in end.stderr) == (0, BEGINS in answer), end
        assert SECONDS.sub("(1 s)", end.stdout) == SECONDS.sub("(1 s)", answer.replace(BEGINS, "").strip() + "\n"), end
        asked.append(command.split()[1])
        if file.exists() and new.process is None:
            new.start(dict(line.split("=", 1) for line in file.read_text().splitlines()))
    assert asked == ["setup", "replace", "watch", "status"]
