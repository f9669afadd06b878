"""Follows docs/clients.md to replace every etcd member under a real kube-apiserver."""

from __future__ import annotations

import re
import shlex
import tomllib
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from threading import Event

import pytest
from kubernetes_server import ApiServer

from support.env_files import read_env_file
from support.harness.core import eventually
from support.repository import ROOT

pytestmark = pytest.mark.timeout(900)  # the first run installs kube-apiserver
PAGE = (ROOT / "docs" / "clients.md").read_text()
PROCEDURE = PAGE.partition("\n## Before you replace every member\n")[2].partition("\n#")[0]
STEPS = re.findall(r"^   (?:- --etcd-servers=|memberflow )(.*)$", PROCEDURE, re.MULTILINE)
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
# A write may fail if it is sent to a learner, or to a member at the moment of its removal.
MAX_FAILURE_RATIO = 0.05


class Workload:
    """Creates ConfigMaps, and watches them."""

    def __init__(self, api):
        self.api, self.stop = api, Event()
        self.written, self.failed, self.watched = [], [], set()

    def write(self):
        for number in count():
            status, body = self.api.request("POST", CONFIG_MAPS, {"metadata": {"name": f"write-{number}"}})
            if status == 201:
                self.written.append(body["metadata"]["name"])
            else:
                self.failed.append(body)
            if self.stop.wait(0.05):
                return

    def watch(self, resource_version):
        """Watch without reconnecting, until the API server stops."""
        for event in self.api.watch(CONFIG_MAPS, resource_version):
            self.watched.add(event["object"]["metadata"].get("name"))

    def wait_for_writes(self):
        before = len(self.written)
        eventually(lambda: len(self.written) >= before + 20, "20 more writes", timeout=30)


def start_when_added(command, member, env_dir):
    env_file = env_dir / f"{member.name}.env"
    eventually(lambda: env_file.exists() or not command.is_running(), env_file.name)
    assert env_file.exists(), command.wait()
    member.start(read_env_file(env_file))


def test_api_server_survives_documented_rotation(harness, tmp_path):
    """Without --clients-updated, nothing is changed. With the page's steps, writes and the watch carry on."""
    cluster = harness.cluster()
    cluster.single_use = True
    old, new = list(cluster.members), [cluster.new_member_on(f"127.0.0.{n}") for n in (21, 22, 23)]
    (tmp_path / "members.txt").write_text("".join(f"{member.name} {member.peer_url}\n" for member in new))
    hosts = zip((11, 12, 13, 21, 22, 23), cluster.members, strict=True)
    urls = {f"https://10.0.0.{number}:2379": member.client_url for number, member in hosts}
    words = {"prod": cluster.name, "members.txt": str(tmp_path / "members.txt"), "env": str(tmp_path / "env")}
    endpoints_before, endpoints_after = ([urls[url] for url in step.split(",")] for step in (STEPS[0], STEPS[3]))
    apply, refresh = ([words.get(word, word) for word in shlex.split(step)] for step in STEPS[1:3])

    with ThreadPoolExecutor() as threads, ApiServer(tmp_path / "kubernetes") as api:
        api.start([member.client_url for member in old])
        refused = harness.run(*(word for word in apply if word != "--clients-updated"), "--json")
        assert refused.code == 5, refused
        assert refused.json["failure"] == "ClientsNotUpdated", refused
        assert cluster.changes() == [], refused

        api.start(endpoints_before)
        load = Workload(api)
        threads.submit(load.watch, api.request("GET", CONFIG_MAPS)[1]["metadata"]["resourceVersion"])
        writer = threads.submit(load.write)
        try:
            load.wait_for_writes()
            command = harness.command(*apply, "--yes")  # the reader confirms on a terminal
            for member in new:
                start_when_added(command, member, tmp_path / "env")
            result = command.wait()
            assert result.code == 0, result
            eventually(lambda: all(member.process.exit_code() is not None for member in old), "the old members' exit")
            load.wait_for_writes()
        finally:
            load.stop.set()
        writer.result()
        assert len(load.failed) <= MAX_FAILURE_RATIO * len(load.written), load.failed
        eventually(lambda: load.watched.issuperset(load.written), "the watch to deliver every write")

        refreshed = harness.run(*refresh, env={**harness.env, "MEMBERFLOW_CLUSTERS": str(harness.clusters_file)})
        endpoints = tomllib.loads(harness.clusters_file.read_text())["clusters"][cluster.name]["endpoints"]
        assert refreshed.code == 0, refreshed
        assert set(endpoints) == {member.advertised for member in new}, refreshed

        api.start(endpoints_after)
        assert {item["metadata"]["name"] for item in api.request("GET", CONFIG_MAPS)[1]["items"]} >= set(load.written)
