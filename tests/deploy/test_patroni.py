"""Follows docs/clients.md to replace every etcd member under real Patroni and PostgreSQL."""

from __future__ import annotations

import re
import shlex
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from threading import Event

import pytest
import yaml
from patroni_node import REQUIREMENT, PatroniNode

from support.faults.disks import make_leader
from support.harness.core import eventually
from support.harness.running_apply import Apply
from support.repository import ROOT

pytestmark = pytest.mark.timeout(600)
PAGE = (ROOT / "docs" / "clients.md").read_text()
PROCEDURE = PAGE.partition("\n### Replace every member, with a restart of Patroni\n")[2].partition("\n#")[0]
CONFIG, *COMMANDS, APPLY = re.findall(r"^   ```\w+\n(.*?)^   ```", PROCEDURE, re.MULTILINE | re.DOTALL)
[FAILSAFE] = re.findall(r"^patronictl .*failsafe_mode.*", PAGE, re.MULTILINE)


@pytest.fixture
def cluster(harness):
    cluster = harness.cluster(fresh=True)
    cluster.single_use = True
    return cluster


@pytest.fixture
def nodes(cluster, tools, tmp_path):
    """Yield a primary and a replica that know the three etcd members. `failsafe_mode` is off, as by default."""
    programs = tools.install("patroni", REQUIREMENT)
    nodes = [PatroniNode(tmp_path / name, programs) for name in ("pg-1", "pg-2")]
    with ExitStack() as cleanup:
        for node in nodes:
            cleanup.callback(node.stop)
            node.configure(",".join(map(host_of, cluster.members)))
            node.start()
        yield nodes


def host_of(member):
    return member.advertised.removeprefix("http://")


@contextmanager
def writing(node):
    """Keep inserting rows, each over a new connection, and yield the list of the results."""
    results, stop = [], Event()

    def write():
        while not stop.wait(0.2):
            results.append(node.sql("insert into writes default values"))

    assert node.sql("create table writes ()").code == 0
    with ThreadPoolExecutor() as threads:
        writer = threads.submit(write)
        try:
            yield results
        finally:
            stop.set()
        writer.result()


def test_primary_survives_documented_rotation(cluster, nodes, tmp_path):
    primary, replica = nodes
    old, new = list(cluster.members), [cluster.new_member_on(f"127.0.0.{n}") for n in (21, 22, 23)]
    numbers = (11, 12, 13, 21, 22, 23)
    hosts = {f"10.0.0.{n}:2379": host_of(member) for n, member in zip(numbers, cluster.members, strict=True)}
    started_at = primary.get("patroni")["postmaster_start_time"]

    with writing(primary) as writes:
        for node in nodes:
            node.configure(",".join(hosts[host] for host in yaml.safe_load(CONFIG)["etcd3"]["hosts"].split(",")))
        for command in map(shlex.split, COMMANDS):
            if command == ["systemctl", "restart", "patroni"]:
                for node in nodes:
                    node.restart()
            else:
                result = primary.run(*command)
                assert result.code == 0, result

        # The worst case: the primary's member is removed last, as the leader is, so that Patroni has no occasion to
        # read the member list before then.
        selected = re.findall(r"Selected new etcd server (\S+)", primary.log())[-1]
        make_leader(cluster, next(member for member in old if member.advertised == selected))
        options = re.sub(r"--(from|env-dir) \S+", "", APPLY).split()[3:]
        apply = Apply(cluster, tmp_path, new, *options, "--yes")  # the reader confirms on a terminal
        apply.start_members()
        result = apply.command.wait()
        assert result.code == 0, result
        assert "WatchersOnOldMember" in result.json["warning_codes"], result
        eventually(lambda: all(member.process.exit_code() is not None for member in old), "the old members' exit")
        removed_at = time.time()

        def has_reconnected():
            assert [write.stderr for write in writes if write.code] == [], primary.log()
            return all(node.get("patroni").get("dcs_last_seen", 0) > removed_at for node in nodes)

        eventually(has_reconnected, "both nodes to reach a new member")
        # This comes last, because it would hide a demotion. The primary acts on it only while it holds its lock.
        result = primary.run(*shlex.split(FAILSAFE))
        assert result.code == 0, result
        eventually(lambda: "pg-2" in replica.get("failsafe"), "the primary to publish the failsafe topology")

    assert [write.stderr for write in writes if write.code] == []
    assert "demot" not in primary.log().lower()
    status = primary.get("patroni")
    assert status["role"] == "primary"
    assert status["timeline"] == 1
    assert status["postmaster_start_time"] == started_at
    assert writes
    eventually(
        lambda: int(replica.sql("select count(*) from writes").stdout) == len(writes), "every row on the replica"
    )
