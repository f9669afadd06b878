"""Follows docs/kubernetes.md on a Docker engine, with one container for each pod that the manifests describe."""

from __future__ import annotations

import os
import re
import shutil
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import yaml
from container_network import ContainerNetwork
from docker import DockerClient
from docker.models.containers import Container
from provisioning import run

from memberflow.etcd.transport.connection import etcd3
from memberflow.local.temporal_server import database_args
from support.harness.command import CommandResult, eventually
from support.harness.containers import temporal_container_settings
from support.repository import ROOT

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


class StatefulSet(ContainerNetwork):
    """
    The members, a worker and Temporal. The tests act as the StatefulSet controller, and Docker as the kubelet.

    As on Kubernetes, every new pod has a new address, its name resolves only while it runs, and a container that exits
    is restarted.
    """

    def __init__(self, engine: DockerClient, images: dict[str, str], directory: Path) -> None:
        """`images` maps the image names in the manifests to local images."""
        super().__init__(engine, directory)
        self._images = images
        self.pods: dict[str, Container] = {}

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
        """Wait until each pod passes as many consecutive probes as the manifest requires."""
        [container] = STATEFUL_SET["template"]["spec"]["containers"]
        probes = names * container["readinessProbe"]["successThreshold"]
        eventually(lambda: all(map(self.is_ready, probes)), f"{', '.join(names)} to be ready", TIMEOUT, 0.5)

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
