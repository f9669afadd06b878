"""The examples in deploy/plugins, with workers and commands that have them, on a real Temporal."""

from __future__ import annotations

import socket
import subprocess
import sys
from base64 import b64decode
from uuid import uuid4

import pytest
from provisioning import ROOT, run

from memberflow.local.processes import free_port
from memberflow.messages.ids import change_id
from support.harness.core import eventually
from support.harness.worker_process import WorkerProcess

PLUGINS = ROOT / "deploy" / "plugins"


class Plugged:
    """A worker with a plugin, and commands that have it as well."""

    def __init__(self, harness, plugin, *folders, **env):
        queue = f"plugged-{uuid4()}"
        path = ":".join(map(str, (PLUGINS, *folders)))
        self.harness = harness
        self.queue = queue
        self.plugin = {"PYTHONPATH": path, "MEMBERFLOW_PLUGINS": plugin, "MEMBERFLOW_TASK_QUEUE": queue, **env}
        self.worker = WorkerProcess(harness.directory, harness.server.address, harness.clusters_file, self.plugin)

    def __enter__(self):
        self.harness.write_clusters_file()
        self.worker.start()
        eventually(lambda: "worker started" in self.worker.log_text(), "the worker")
        return self

    def __exit__(self, *_):
        self.worker.stop()

    def start(self, *args, **env):
        return self.harness.command(*args, env={**self.harness.env, **self.plugin, **env}, interpreter=True)

    def join(self, cluster, new, folder, *args):
        """Lets the member join, and returns how the command ended."""
        member_env = folder / "join.env"
        join = self.start(
            *("join", cluster.name, new.name, "--peer-url", new.peer_url, "--env-file", str(member_env), *args)
        )
        eventually(member_env.exists, "the handover")
        new.start(dict(line.split("=", 1) for line in member_env.read_text().splitlines()))
        return join.wait(90)


# ---- encryption ----


def new_key():
    made = run("sh", "-c", "openssl rand -base64 32 | tr +/ -_", env={"PATH": "/usr/bin:/bin"})
    return made.stdout


@pytest.fixture
def encrypted(harness, tmp_path):
    keys = tmp_path / "payload.keys"
    keys.write_text(new_key())
    with Plugged(harness, "encryption:plugin", PAYLOAD_KEYS=str(keys)) as made:
        yield made


@pytest.fixture
def cluster(harness):
    """Without a change of another key. Later tests get another one: their workers have no key."""
    made = harness.cluster(fresh=True)
    made.single_use = True
    return made


@pytest.fixture
def codec(encrypted):
    """The URL of a codec server with the same key, for the UI at http://ui.example."""
    port = free_port()
    command = [sys.executable, str(PLUGINS / "encryption.py"), str(port), "http://ui.example"]
    with subprocess.Popen(command, env={**encrypted.harness.env, **encrypted.plugin}) as server:
        eventually(lambda: is_listened_at(port), "the codec server")
        yield f"http://127.0.0.1:{port}"
        server.terminate()


def test_temporal_keeps_nothing_readable(encrypted, codec, harness, cluster, tmp_path):
    """Who has the key reads it all: commands, and through the codec server Temporal's own command line."""
    new, requester = cluster.new_member(), f"carol-{uuid4()}"
    joined = encrypted.join(cluster, new, tmp_path, "--requested-by", requester)
    assert joined.code == 0, joined
    kept = b"".join(path.read_bytes() for path in harness.server.directory.glob("temporal.db*"))
    workflow_id = change_id(cluster.name, "join", new.name)
    assert workflow_id.encode() in kept, "this search finds nothing at all"
    assert requester.encode() not in kept
    assert requester in encrypted.start("changes", cluster.name, "-o", "json").wait().stdout

    assert new.peer_url not in request_of(harness, workflow_id)
    assert new.peer_url in request_of(harness, workflow_id, "--codec-endpoint", codec)
    stranger = run("curl", "-s", "-d", "{}", "-H", "Origin: http://evil.example", f"{codec}/decode", env={})
    assert "may not ask" in stranger.stdout


def is_listened_at(port):
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


def request_of(harness, workflow_id, *args):
    """The request of a change, as Temporal's command line shows it."""
    history = harness.temporal("workflow", "show", "--workflow-id", workflow_id, *args)
    [payload] = history["events"][0]["workflowExecutionStartedEventAttributes"]["input"]["payloads"]
    return b64decode(payload["data"]).decode(errors="replace")


def test_a_command_without_the_key(encrypted, cluster, tmp_path):
    """It says which file lacks the key, and a new key in front of the old one needs nothing else."""
    ended = encrypted.start("remove", cluster.name, cluster.members[0].name, "-o", "json").wait()
    assert ended.code == 5, ended
    other = tmp_path / "other.keys"
    other.write_text(new_key())
    watch = ("watch", cluster.name, cluster.members[0].name)
    blind = encrypted.start(*watch, PAYLOAD_KEYS=str(other)).wait()
    assert (blind.code, "add the key to the file that PAYLOAD_KEYS names" in blind.stderr) == (2, True), blind
    other.write_text(new_key() + (tmp_path / "payload.keys").read_text())
    assert encrypted.start(*watch, PAYLOAD_KEYS=str(other)).wait().code == 5


def test_a_worker_without_the_key(encrypted, harness, cluster, tmp_path):
    """Earlier changes that it can't read are not known to it, and block nothing."""
    first, second, _ = cluster.members
    removed = encrypted.start("remove", cluster.name, first.name, "--force").wait()
    assert removed.code == 0, removed
    other = tmp_path / "other.keys"
    other.write_text(new_key())
    with Plugged(harness, "encryption:plugin", PAYLOAD_KEYS=str(other)) as blind:
        removed = blind.start("remove", cluster.name, second.name, "--force").wait()
    assert removed.code == 0, removed
