"""Follows docs/kubernetes.md on a Docker engine, with one container for each pod that the manifests describe."""

from __future__ import annotations

import ipaddress
import os
import re
import shutil
from contextlib import closing, suppress
from http.client import HTTPConnection
from itertools import count, islice
from pathlib import Path
from threading import Event, Thread
from typing import Any
from uuid import uuid4

import grpc
import yaml
from docker import DockerClient
from docker.models.containers import Container
from docker.types import IPAMConfig, IPAMPool
from provisioning import ROOT, run

from memberflow.etcd.connection import etcd3
from memberflow.etcd.stubs import rpc_pb2
from memberflow.local.temporal_server import database_args
from support.harness.command import CommandResult, eventually
from support.harness.containers import temporal_container_settings

PAGE = (ROOT / "docs" / "kubernetes.md").read_text()
MANIFESTS = (ROOT / "deploy" / "kubernetes.yaml", ROOT / "deploy" / "statefulset" / "etcd.yaml")
OBJECTS = {(o["kind"], o["metadata"]["name"]): o for path in MANIFESTS for o in yaml.safe_load_all(path.read_text())}
STATEFUL_SET, WORKERS = OBJECTS["StatefulSet", "etcd"]["spec"], OBJECTS["Deployment", "memberflow-worker"]["spec"]
NAMESPACE = re.search(r"kubectl create namespace (\S+)", PAGE)[1]
DOMAIN = f"{STATEFUL_SET['serviceName']}.{NAMESPACE}.svc.cluster.local"
#: Seconds to wait for anything that involves a change.
TIMEOUT = 240


def block_with(text: str) -> str:
    """Return the page's only code block that contains `text`."""
    (block,) = [block for block in re.findall(r"^```\w+\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL) if text in block]
    return block


class StatefulSet:
    """
    The members, a worker and Temporal. The tests act as the StatefulSet controller, and Docker as the kubelet.

    As on Kubernetes, every new pod has a new address, its name resolves only while it runs, and a container that exits
    is restarted.
    """

    def __init__(self, engine: DockerClient, images: dict[str, str], directory: Path) -> None:
        """`images` maps the image names in the manifests to local images."""
        self._engine, self._images, self._directory = engine, images, directory
        self._name = f"memberflow-test-{uuid4().hex[:8]}"
        # Docker assigns a requested address only in an explicit subnet, so let it choose a free one first.
        trial = engine.networks.create(self._name, internal=True)
        subnet = trial.attrs["IPAM"]["Config"][0]["Subnet"]
        trial.remove()
        ipam = IPAMConfig(pool_configs=[IPAMPool(subnet=subnet)])
        self._network = engine.networks.create(self._name, internal=True, ipam=ipam)
        self._free_addresses = ipaddress.ip_network(subnet).hosts()
        next(self._free_addresses)  # the gateway
        self.pods: dict[str, Container] = {}
        #: The addresses of the pods.
        self.addresses: dict[str, str] = {}

    def start(self) -> None:
        """Create the Secrets and the ConfigMap as documented, and start Temporal and a worker."""
        created = run("sh", "-ec", block_with("openssl"), env={"PATH": os.environ["PATH"]}, cwd=self._directory)
        assert created.code == 0, created
        (self._directory / "temporal.toml").write_text('[profile.default]\naddress = "temporal:7233"\n')
        for secret, options in re.findall(r"create secret generic (\S+) (.*)", PAGE):
            for file in re.findall(r"--from-file=(\S+)", options):
                copy = shutil.copy(self._directory / file, self._volume(secret))
                os.chown(copy, 0, STATEFUL_SET["template"]["spec"]["securityContext"]["fsGroup"])
                Path(copy).chmod(0o440)
        self.clusters_file = self._volume("memberflow") / "clusters.toml"
        self.clusters_file.write_text(block_with("[clusters.prod]"))
        settings = temporal_container_settings(self._images["memberflow:0.1.0"], *database_args(Path("/tmp")))
        self.temporal, _ = self._run(settings | {"entrypoint": [""]}, ["temporal"])
        self.worker, _ = self._run(self._container_settings(WORKERS["template"]["spec"], "worker"), [])
        eventually(lambda: b"worker started" in self.worker.logs(), "the worker")

    def create_pod(self, name: str, *, key: str = "", env: dict[str, str] | None = None) -> Container:
        """Start a member's pod. A `key` makes it a second pod with the same name, with a volume of its own."""
        key = key or name
        settings = self._container_settings(STATEFUL_SET["template"]["spec"], name, key)
        settings["environment"] |= env or {}
        self.pods[key], self.addresses[key] = self._run(settings, [f"{name}.{DOMAIN}", DOMAIN])
        return self.pods[key]

    def delete_pod(self, name: str, *, with_volume: bool = False) -> None:
        """Stop a pod gracefully, and delete it."""
        del self.addresses[name]
        pod = self.pods.pop(name)
        pod.stop(timeout=30)
        self._remove(pod)
        if with_volume:
            shutil.rmtree(self._volume(f"data-{name}"))

    def has_database(self, name: str) -> bool:
        """Return whether etcd has ever started on this pod's volume."""
        return any(self._volume(f"data-{name}").rglob("db"))

    def is_ready(self, name: str) -> bool:
        """Run the manifest's readiness probe."""
        [container] = STATEFUL_SET["template"]["spec"]["containers"]
        probe = container["readinessProbe"]["httpGet"]
        [port] = [port["containerPort"] for port in container["ports"] if port["name"] == probe["port"]]
        try:
            with closing(HTTPConnection(self.addresses[name], port, timeout=5)) as connection:
                connection.request("GET", probe["path"])
                return connection.getresponse().status == 200
        except OSError:
            return False

    def wait_until_ready(self, *names: str) -> None:
        eventually(lambda: all(map(self.is_ready, names)), f"{', '.join(names)} to be ready", TIMEOUT, 0.5)

    def memberflow(self, *args: str) -> CommandResult:
        """Run a command in the worker's pod."""
        result = self.worker.exec_run(["memberflow", *args], demux=True)
        return CommandResult(result.exit_code, *((part or b"").decode() for part in result.output))

    def client(self, name: str, timeout: float = 20) -> closing[Any]:
        """Return an etcd client for one pod, which verifies the name of the clients' Service."""
        tls = self._directory / "tls"
        files = {"ca_cert": tls / "ca.crt", "cert_cert": tls / "client.crt", "cert_key": tls / "client.key"}
        service = re.search(r"Clients use `https://([^:]+)", PAGE)[1]
        options = [("grpc.ssl_target_name_override", service), ("grpc.enable_http_proxy", 0)]
        return closing(etcd3.client(self.addresses[name], 2379, timeout=timeout, grpc_options=options, **files))

    def remove(self) -> None:
        for container in self._engine.containers.list(all=True, filters={"network": self._name}):
            self._remove(container)
        self._network.remove()

    def _remove(self, container: Container) -> None:
        """Delete a container, but keep its log in the test's directory."""
        with (self._directory / f"{container.attrs['Config']['Hostname']}.log").open("ab") as log:
            log.write(container.logs(timestamps=True))
        container.remove(force=True)

    def _volume(self, name: str) -> Path:
        path = self._directory / "volumes" / name
        path.mkdir(parents=True, exist_ok=True)
        return path

    def _container_settings(self, pod: dict[str, Any], name: str, key: str = "") -> dict[str, Any]:
        """Translate a pod template into Docker's settings."""
        [container] = pod["containers"]
        fields, env = {"metadata.name": name, "metadata.namespace": NAMESPACE}, {}

        def expand(text: str) -> str:
            return re.sub(r"\$\((\w+)\)", lambda match: env[match[1]], text)

        for entry in container["env"]:
            field = entry.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
            env[entry["name"]] = fields[field] if field else expand(entry["value"])
        sources = {
            volume["name"]: volume["secret"]["secretName"] if "secret" in volume else volume["configMap"]["name"]
            for volume in pod["volumes"]
        }
        volumes = []
        for mount in container["volumeMounts"]:
            source = self._volume(sources.get(mount["name"]) or f"{mount['name']}-{key}")
            os.chown(source, 0, pod["securityContext"]["fsGroup"])
            source.chmod(0o2770)
            volumes.append(f"{source}:{mount['mountPath']}:{'ro' if mount.get('readOnly') else 'rw'}")
        security = container["securityContext"]
        return {
            "image": self._images[container["image"]],
            "entrypoint": container.get("command"),
            "command": [expand(argument) for argument in container["args"]],
            "environment": env,
            "hostname": key or name,
            "volumes": volumes,
            "read_only": security["readOnlyRootFilesystem"],
            "cap_drop": security["capabilities"]["drop"],
            "security_opt": [] if security["allowPrivilegeEscalation"] else ["no-new-privileges"],
            "restart_policy": {"Name": "always"},
        }

    def _run(self, settings: dict[str, Any], names: list[str]) -> tuple[Container, str]:
        """Start a container with these DNS names, and return it with its address."""
        address = str(next(self._free_addresses))
        endpoint = self._engine.api.create_endpoint_config(aliases=names, ipv4_address=address)
        network = {"network": self._name, "networking_config": {self._name: endpoint}}
        return self._engine.containers.run(detach=True, **settings, **network), address


class Writer:
    """Writes numbered keys to any pod that accepts them, and remembers those that etcd acknowledged."""

    def __init__(self, cluster: StatefulSet) -> None:
        self._cluster, self._stop = cluster, Event()
        self.acknowledged: list[bytes] = []
        self._thread = Thread(target=self._run, daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._stop.set()
        self._thread.join()

    def lost_keys(self, name: str) -> set[bytes]:
        """Return the acknowledged keys that are missing from a linearizable read on this member."""
        acknowledged = set(self.acknowledged)
        request = rpc_pb2.RangeRequest(key=b"writer/", range_end=b"writer0", keys_only=True)
        with self._cluster.client(name) as client:
            return acknowledged - {kv.key for kv in client.kvstub.Range(request, timeout=20).kvs}

    def _run(self) -> None:
        numbers = count()
        while not self._stop.wait(0.1):
            for name in list(self._cluster.addresses):
                # Fail over to the next pod after an error, or if this one has just been deleted.
                with suppress(grpc.RpcError, KeyError), self._cluster.client(name) as client:
                    for number in islice(numbers, 20):
                        key = f"writer/{number:08}".encode()
                        client.kvstub.Put(rpc_pb2.PutRequest(key=key), timeout=1)
                        self.acknowledged.append(key)
                        if self._stop.wait(0.05):
                            return
