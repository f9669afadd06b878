"""A cluster, Temporal and a worker in containers, which know each other by the names of a network of their own."""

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
from support.harness.command import Ended, eventually
from support.harness.etcd_tools import unavailable

ROOT = Path(__file__).parents[3]
FIRST = ("etcd-1", "etcd-2", "etcd-3")


def build_etcd(engine: DockerClient, binary: Path, name: str) -> None:
    """Builds an image with etcd and nothing else."""
    if b"ld-linux" in binary.read_bytes()[:8192]:
        unavailable(f"{binary} is linked dynamically and can't run in an empty image")
    context = io.BytesIO()
    with tarfile.open(fileobj=context, mode="w") as tar:
        recipe = b"FROM scratch\nCOPY etcd /usr/local/bin/etcd\n"
        entry = tarfile.TarInfo("Dockerfile")
        entry.size = len(recipe)
        tar.addfile(entry, io.BytesIO(recipe))
        tar.add(binary, "etcd")
    context.seek(0)
    engine.images.build(fileobj=context, custom_context=True, tag=name, rm=True)


def this_checkout(image: str, *command: str) -> dict[str, Any]:
    """The settings of a container that runs a program of this checkout, with this machine's Python, in any image."""
    folders = {"/usr", "/lib", "/lib64", sys.base_prefix, sys.prefix, str(ROOT)}
    return {
        "image": image,
        "command": command,
        "user": os.getuid(),
        "environment": {"PATH": f"{sys.prefix}/bin", "USER": "tests", "HOME": "/tmp"},
        "volumes": [f"{folder}:{folder}:ro" for folder in folders if Path(folder).exists()],
    }


class Containers:
    """
    The cluster `prod` of `etcd-1` to `etcd-3`, Temporal and a worker.

    `memberflow`: the image of the worker. Without one it is this checkout's, in seconds instead of minutes.
    """

    def __init__(self, engine: DockerClient, etcd: Path, memberflow: str = "") -> None:
        self._engine, self._memberflow = engine, memberflow
        #: Of the network, and of the image with etcd.
        self._name = f"memberflow-test-{uuid.uuid4().hex[:8]}"
        build_etcd(engine, etcd, self._name)
        self._network = engine.networks.create(self._name, internal=True)
        self.members: dict[str, Container] = {}

    def start(self, clusters_file: Path) -> None:
        """Writes the clusters file, and returns when `doctor` is content."""
        new = {
            "ETCD_INITIAL_CLUSTER": ",".join(f"{name}=http://{name}:2380" for name in FIRST),
            "ETCD_INITIAL_CLUSTER_STATE": "new",
        }
        for name in FIRST:
            own = {"ETCD_NAME": name, "ETCD_INITIAL_ADVERTISE_PEER_URLS": f"http://{name}:2380"}
            self.start_member(name, new | own)
        self._run("temporal", this_checkout(self._name, *server_command(7233, 8233, "--ip=0.0.0.0")))
        endpoints = [f"http://{name}:2379" for name in FIRST]
        clusters_file.write_text(f"[clusters.prod]\nendpoints = {json.dumps(endpoints)}\n")
        self.worker = self._start_worker(clusters_file)
        eventually(lambda: self.memberflow("doctor").code == 0, "the doctor to be content")

    def start_member(self, name: str, environment: dict[str, str], **limits: int) -> Container:
        """Starts a new member. All that it knows of the others is in its environment."""
        serves = ("--listen-client-urls=http://0.0.0.0:2379", "--listen-peer-urls=http://0.0.0.0:2380")
        # The log is kept so short that newcomers get a snapshot.
        short = ("--snapshot-count=5", "--snapshot-catchup-entries=5")
        command = ["etcd", *serves, f"--advertise-client-urls=http://{name}:2379", "--data-dir=/data", *short]
        settings = {"image": self._name, "command": command, "environment": environment}
        self.members[name] = self._run(name, settings | limits)
        return self.members[name]

    def bring(self, name: str, operation: str = "join", *old: str, **limits: int) -> Container:
        """Starts a join or a replacement, and the new member with its handover, as docs/deploy.md has it."""
        wanted = ("--peer-url", f"http://{name}:2380", "--until", "added", "--timeout", "2m")
        added = self.memberflow(operation, "prod", *old, name, *wanted)
        assert added.code == 0, added
        return self.start_member(name, self.memberflow("env", "prod", name, "--json").answer, **limits)

    def end_of(self, name: str) -> Ended:
        """How the change of this member ended."""
        return self.memberflow("watch", "prod", name, "--timeout", "2m", "--json")

    def memberflow(self, *words: str) -> Ended:
        """Runs a command to its end in the worker's container."""
        ran = self.worker.exec_run(["memberflow", *words], demux=True)
        out, err = ((part or b"").decode() for part in ran.output)
        return Ended(ran.exit_code, out, err)

    def address(self, name: str) -> str:
        """A member's address now. This machine reaches it, too."""
        member = self.members[name]
        member.reload()
        return str(member.attrs["NetworkSettings"]["Networks"][self._name]["IPAddress"])

    def remove(self) -> None:
        for container in self._engine.containers.list(all=True, filters={"network": self._name}):
            container.remove(force=True)
        self._network.remove()
        self._engine.images.remove(self._name)

    def _start_worker(self, clusters_file: Path) -> Container:
        """It has no rights, and a read-only file system."""
        built = {"image": self._memberflow, "environment": {}, "volumes": []}
        settings = built if self._memberflow else this_checkout(self._name, "memberflow", "worker")
        file = "/etc/memberflow/clusters.toml"
        settings["environment"] |= {"TEMPORAL_ADDRESS": "temporal:7233", "MEMBERFLOW_CLUSTERS": file}
        settings["volumes"] += [f"{clusters_file}:{file}:ro"]
        hardened = {"read_only": True, "cap_drop": ["ALL"], "security_opt": ["no-new-privileges"]}
        return self._run("worker", settings | hardened | {"tmpfs": {"/tmp": ""}})

    def _run(self, name: str, settings: dict[str, Any]) -> Container:
        """A new container, which the others know by this name."""
        known = self._engine.api.create_endpoint_config(aliases=[name])
        network = {"network": self._name, "networking_config": {self._name: known}}
        return self._engine.containers.run(detach=True, **settings, **network)
