"""Runs workers and commands with the example plugins in deploy/plugins, against a real Temporal server."""

from __future__ import annotations

import re
import socket
import subprocess
import sys
from base64 import b64decode
from uuid import uuid4

import pytest
from provisioning import run

from memberflow.local.processes import free_port
from memberflow.payloads.ids import change_id
from support.env_files import read_env_file
from support.harness.core import eventually
from support.harness.worker_process import WorkerProcess
from support.repository import ROOT

PLUGINS = ROOT / "deploy" / "plugins"


class PluginDeployment:
    """A worker that loads a plugin, and a way to run commands that load the same plugin."""

    def __init__(self, harness, plugin, *directories, **env):
        queue = f"plugin-{uuid4()}"
        path = ":".join(map(str, (PLUGINS, *directories)))
        self.harness = harness
        self.queue = queue
        self.env = {"PYTHONPATH": path, "MEMBERFLOW_PLUGINS": plugin, "MEMBERFLOW_TASK_QUEUE": queue, **env}
        self.worker = WorkerProcess(harness.directory, harness.server.address, harness.clusters_file, self.env)

    def __enter__(self):
        self.harness.write_clusters_file()
        self.worker.start()
        eventually(lambda: "worker started" in self.worker.log_text(), "the worker to start")
        return self

    def __exit__(self, *_):
        self.worker.stop()

    def start(self, *args, **env):
        return self.harness.command(*args, env={**self.harness.env, **self.env, **env}, interpreter=True)

    def join(self, cluster, new, directory, *args):
        """Run a join, start the new member, and return the result of the command."""
        env_file = directory / "join.env"
        join = self.start(
            *("join", cluster.name, new.name, "--peer-url", new.peer_url, "--env-file", str(env_file), *args)
        )
        eventually(env_file.exists, "the member env")
        new.start(read_env_file(env_file))
        return join.wait(90)


# ---- Encryption ----


def new_key():
    result = run("sh", "-c", "openssl rand -base64 32 | tr +/ -_", env={"PATH": "/usr/bin:/bin"})
    return result.stdout


@pytest.fixture
def encrypted(harness, tmp_path):
    keys = tmp_path / "payload.keys"
    keys.write_text(new_key())
    with PluginDeployment(harness, "encryption:plugin", PAYLOAD_KEYS=str(keys)) as deployment:
        yield deployment


@pytest.fixture
def cluster(harness):
    """Return a fresh cluster, with no history under another key. It is not reused, since other workers lack the key."""
    cluster = harness.cluster(fresh=True)
    cluster.single_use = True
    return cluster


@pytest.fixture
def codec_url(encrypted):
    """Yield the URL of a codec server that has the same key, and accepts requests from http://ui.example."""
    port = free_port()
    command = [sys.executable, str(PLUGINS / "encryption.py"), str(port), "http://ui.example"]
    with subprocess.Popen(command, env={**encrypted.harness.env, **encrypted.env}) as server:
        eventually(lambda: is_listening(port), "the codec server to listen")
        yield f"http://127.0.0.1:{port}"
        server.terminate()


def test_payloads_are_encrypted_in_temporal(encrypted, codec_url, harness, cluster, tmp_path):
    """With the key, memberflow can read them, and so can the Temporal CLI through the codec server."""
    new, requester = cluster.new_member(), f"carol-{uuid4()}"
    joined = encrypted.join(cluster, new, tmp_path, "--requested-by", requester)
    assert joined.code == 0, joined
    database = b"".join(path.read_bytes() for path in harness.server.directory.glob("temporal.db*"))
    workflow_id = change_id(cluster.name, "join", new.name)
    assert workflow_id.encode() in database, "the database search cannot find even plain text"
    assert requester.encode() not in database
    assert requester in encrypted.start("changes", cluster.name, "-o", "json").wait().stdout

    assert new.peer_url not in workflow_input(harness, workflow_id)
    assert new.peer_url in workflow_input(harness, workflow_id, "--codec-endpoint", codec_url)
    foreign_origin = run("curl", "-s", "-d", "{}", "-H", "Origin: http://evil.example", f"{codec_url}/decode", env={})
    assert "origin not allowed" in foreign_origin.stdout


def is_listening(port):
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


def workflow_input(harness, workflow_id, *args):
    """Return the request of a change, as the Temporal CLI shows it."""
    history = harness.temporal("workflow", "show", "--workflow-id", workflow_id, *args)
    [payload] = history["events"][0]["workflowExecutionStartedEventAttributes"]["input"]["payloads"]
    return b64decode(payload["data"]).decode(errors="replace")


def test_command_without_key_reports_missing_key(encrypted, cluster, tmp_path):
    """The hint names the key file. After a rotation, the command works as long as the old key is still listed."""
    refused = encrypted.start("remove", cluster.name, cluster.members[0].name, "-o", "json").wait()
    assert refused.code == 5, refused
    other_keys = tmp_path / "other.keys"
    other_keys.write_text(new_key())
    watch = ("watch", cluster.name, cluster.members[0].name)
    without_key = encrypted.start(*watch, PAYLOAD_KEYS=str(other_keys)).wait()
    assert without_key.code == 2, without_key
    assert "add the key to the file named by PAYLOAD_KEYS" in without_key.stderr, without_key
    other_keys.write_text(new_key() + (tmp_path / "payload.keys").read_text())
    assert encrypted.start(*watch, PAYLOAD_KEYS=str(other_keys)).wait().code == 5


def test_commands_work_after_each_step_of_documented_key_rotation(encrypted, cluster, tmp_path):
    """The worker is restarted only where a step says so."""
    key_file = tmp_path / "payload.keys"
    old = key_file.read_text()
    new = new_key()
    steps = re.findall(r"^\d\. (.*)", (PLUGINS / "encryption.py").read_text(), re.MULTILINE)
    for step, keys in zip(steps, (old + new, new + old, new), strict=True):
        key_file.write_text(keys)
        status = encrypted.start("status", cluster.name).wait()
        assert status.code == 0, f"{step}: {status}"
        if "restart the workers" in step:
            encrypted.worker.stop()
            encrypted.worker.start()
            eventually(lambda: encrypted.start("status", cluster.name).wait().code == 0, "the restarted worker")


def test_worker_ignores_past_changes_it_cannot_decrypt(encrypted, harness, cluster, tmp_path):
    first, second, _ = cluster.members
    removed = encrypted.start("remove", cluster.name, first.name, "--force").wait()
    assert removed.code == 0, removed
    other_keys = tmp_path / "other.keys"
    other_keys.write_text(new_key())
    with PluginDeployment(harness, "encryption:plugin", PAYLOAD_KEYS=str(other_keys)) as other_deployment:
        removed = other_deployment.start("remove", cluster.name, second.name, "--force").wait()
    assert removed.code == 0, removed
