"""Runs a cluster, Temporal and a worker in containers, which resolve each other by name on a private network."""

from __future__ import annotations

import io
import json
import os
import sys
import tarfile
import uuid
from pathlib import Path
from typing import Any

from docker import DockerClient
from docker.models.containers import Container

from memberflow.local.temporal_server import server_command
from support.harness.command import CommandResult, eventually
from support.harness.dev_server import temporal_cli
from support.harness.etcd_tools import skip_unavailable
from support.repository import ROOT

INITIAL_MEMBERS = ("etcd-1", "etcd-2", "etcd-3")


def build_etcd(engine: DockerClient, binary: Path, name: str) -> None:
    """Build an image that contains only etcd."""
    if b"ld-linux" in binary.read_bytes()[:8192]:
        skip_unavailable(f"{binary} is linked dynamically and can't run in an empty image")
    context = io.BytesIO()
    with tarfile.open(fileobj=context, mode="w") as tar:
        dockerfile = b"FROM scratch\nCOPY etcd /usr/local/bin/etcd\n"
        entry = tarfile.TarInfo("Dockerfile")
        entry.size = len(dockerfile)
        tar.addfile(entry, io.BytesIO(dockerfile))
        tar.add(binary, "etcd")
    context.seek(0)
    engine.images.build(fileobj=context, custom_context=True, tag=name, rm=True)


def checkout_container_settings(image: str, *command: str) -> dict[str, Any]:
    """Return the settings for a container that runs a command from this checkout with the host's Python."""
    directories = {"/usr", "/lib", "/lib64", sys.base_prefix, sys.prefix, str(ROOT)}
    return {
        "image": image,
        "command": command,
        "user": os.getuid(),
        "environment": {"PATH": f"{sys.prefix}/bin", "USER": "tests", "HOME": "/tmp"},
        "volumes": [f"{directory}:{directory}:ro" for directory in directories if Path(directory).exists()],
    }


def temporal_container_settings(image: str, *extra_args: str) -> dict[str, Any]:
    """Return the settings for a container that runs the host's Temporal dev server on port 7233."""
    settings = checkout_container_settings(image, *server_command("/temporal", 7233, 8233, "--ip=0.0.0.0", *extra_args))
    settings["volumes"].append(f"{temporal_cli()}:/temporal:ro")
    return settings


class Containers:
    """
    The cluster `prod` (`etcd-1` to `etcd-3`), Temporal and a worker.

    `memberflow` is the worker image. Without one, the worker runs from this checkout, which takes seconds instead of
    minutes.
    """

    def __init__(self, engine: DockerClient, etcd: Path, memberflow: str = "") -> None:
        self._engine, self._memberflow = engine, memberflow
        #: The name of both the network and the etcd image.
        self._name = f"memberflow-test-{uuid.uuid4().hex[:8]}"
        build_etcd(engine, etcd, self._name)
        self._network = engine.networks.create(self._name, internal=True)
        self.members: dict[str, Container] = {}

    def start(self, clusters_file: Path) -> None:
        """Start all containers, write the clusters file, and wait until `memberflow doctor` passes."""
        cluster_env = {
            "ETCD_INITIAL_CLUSTER": ",".join(f"{name}=http://{name}:2380" for name in INITIAL_MEMBERS),
            "ETCD_INITIAL_CLUSTER_STATE": "new",
        }
        for name in INITIAL_MEMBERS:
            member_env = {"ETCD_NAME": name, "ETCD_INITIAL_ADVERTISE_PEER_URLS": f"http://{name}:2380"}
            self.start_member(name, cluster_env | member_env)
        self._run("temporal", temporal_container_settings(self._name))
        endpoints = [f"http://{name}:2379" for name in INITIAL_MEMBERS]
        clusters_file.write_text(f"[clusters.prod]\nendpoints = {json.dumps(endpoints)}\n")
        self.worker = self._start_worker(clusters_file)
        eventually(lambda: self.memberflow("doctor").code == 0, "memberflow doctor to pass")

    def start_member(self, name: str, environment: dict[str, str], **limits: int) -> Container:
        """Start a member that learns about its peers only from `environment`."""
        listen_flags = ("--listen-client-urls=http://0.0.0.0:2379", "--listen-peer-urls=http://0.0.0.0:2380")
        # Keep the log short, so that new members receive a snapshot.
        snapshot_flags = ("--snapshot-count=5", "--snapshot-catchup-entries=5")
        command = [
            "etcd",
            *listen_flags,
            f"--advertise-client-urls=http://{name}:2379",
            "--data-dir=/data",
            *snapshot_flags,
        ]
        settings = {"image": self._name, "command": command, "environment": environment}
        self.members[name] = self._run(name, settings | limits)
        return self.members[name]

    def add_member(self, name: str, operation: str = "join", *old: str, **limits: int) -> Container:
        """Start a join or replacement, then start the new member with its member env, as in docs/deploy.md."""
        options = ("--peer-url", f"http://{name}:2380", "--until", "added", "--timeout", "2m")
        added = self.memberflow(operation, "prod", *old, name, *options)
        assert added.code == 0, added
        return self.start_member(name, self.memberflow("env", "prod", name, "--json").json, **limits)

    def watch_change(self, name: str) -> CommandResult:
        """Wait for this member's change to finish, and return the result of `memberflow watch`."""
        return self.memberflow("watch", "prod", name, "--timeout", "2m", "--json")

    def memberflow(self, *args: str) -> CommandResult:
        """Run a command to completion in the worker's container."""
        result = self.worker.exec_run(["memberflow", *args], demux=True)
        out, err = ((part or b"").decode() for part in result.output)
        return CommandResult(result.exit_code, out, err)

    def address(self, name: str) -> str:
        """Return the member's current IP address, which is also reachable from the host."""
        member = self.members[name]
        member.reload()
        return str(member.attrs["NetworkSettings"]["Networks"][self._name]["IPAddress"])

    def remove(self) -> None:
        for container in self._engine.containers.list(all=True, filters={"network": self._name}):
            container.remove(force=True)
        self._network.remove()
        self._engine.images.remove(self._name)

    def _start_worker(self, clusters_file: Path) -> Container:
        """Start the worker with no capabilities and a read-only file system."""
        built = {"image": self._memberflow, "environment": {}, "volumes": []}
        settings = built if self._memberflow else checkout_container_settings(self._name, "memberflow", "worker")
        file = "/etc/memberflow/clusters.toml"
        settings["environment"] |= {"TEMPORAL_ADDRESS": "temporal:7233", "MEMBERFLOW_CLUSTERS": file}
        settings["volumes"] += [f"{clusters_file}:{file}:ro"]
        hardened = {"read_only": True, "cap_drop": ["ALL"], "security_opt": ["no-new-privileges"]}
        return self._run("worker", settings | hardened | {"tmpfs": {"/tmp": ""}})

    def _run(self, name: str, settings: dict[str, Any]) -> Container:
        """Start a container that the others can resolve as `name`."""
        endpoint = self._engine.api.create_endpoint_config(aliases=[name])
        network = {"network": self._name, "networking_config": {self._name: endpoint}}
        return self._engine.containers.run(detach=True, **settings, **network)
