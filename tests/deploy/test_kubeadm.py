"""Runs the commands in docs/kubeadm.md with the real kubeadm. Each node is a directory, and the test is its kubelet."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from contextlib import suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest
import yaml
from provisioning import Host, run

from memberflow.local.processes import ChildProcess
from memberflow.settings import cache_dir
from support.harness.command import eventually
from support.harness.core import Harness
from support.harness.etcd_tools import GO_BUILD, GO_MODULES
from support.repository import ROOT

# The first run builds kubeadm, which takes about ten minutes on one core.
BUILD_TIMEOUT = 10 * 60
pytestmark = pytest.mark.timeout(3 * BUILD_TIMEOUT)
PAGE = (ROOT / "docs" / "kubeadm.md").read_text()
VERSION = re.findall(r"k8s.io/kubernetes v(\S+)", (GO_MODULES / "kubeadm" / "go.mod").read_text())[0]
# kubeadm rejects loopback addresses. This range is reserved for documentation (RFC 5737), so it cannot conflict.
NETWORK = "198.51.100."
# The ConfigMap data that `kubeadm join` reads from the API server before it adds its member.
CONFIG_MAP_DATA = {
    "ClusterConfiguration": "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\n"
    f"kubernetesVersion: v{VERSION}\n",
    "kubelet": "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n",
    "config.conf": "apiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\n",
}
# A single pod stands in for both the first node's etcd and the joining node's API server.
POD = {
    "metadata": {
        "name": "etcd-cp-1",
        "annotations": {
            "kubeadm.kubernetes.io/etcd.advertise-client-urls": f"https://{NETWORK}11:2379",
            "kubeadm.kubernetes.io/kube-apiserver.advertise-address.endpoint": f"{NETWORK}14:6443",
        },
    },
    "status": {"conditions": [{"type": "Ready", "status": "True"}]},
}
# The stub API server's responses, by a substring of the request path.
API_RESPONSES = {
    "/configmaps/": {"kind": "ConfigMap", "data": CONFIG_MAP_DATA},
    "/nodes/": {"kind": "Node", "metadata": {"name": "cp-4"}},
    "/pods": {"kind": "PodList", "items": [POD]},
}


def documented_blocks(title: str, language: str = "sh") -> list[str]:
    """Return the code blocks in a section of docs/kubeadm.md, rewritten to use this test's addresses."""
    section = PAGE.partition(f"\n## {title}\n")[2].partition("\n## ")[0]
    blocks = re.findall(rf"^```{language}\n(.*?)^```", section, re.MULTILINE | re.DOTALL)
    return [block.replace("10.0.0.", NETWORK) for block in blocks]


@pytest.fixture(scope="session")
def kubeadm():
    """Return the path of kubeadm, which is built from its Go module on first use."""
    binary = cache_dir() / f"kubeadm-{VERSION}"
    if not binary.exists():
        major, minor, _ = VERSION.split(".")
        version_info = {"gitVersion": f"v{VERSION}", "gitMajor": major, "gitMinor": minor}
        flags = " ".join(f"-X k8s.io/component-base/version.{key}={value}" for key, value in version_info.items())
        command = (*GO_BUILD, f"-ldflags=-s -w {flags}", "-o", binary, ".")
        env = dict(os.environ)
        result = run(*command, env=env, cwd=GO_MODULES / "kubeadm", timeout=2 * BUILD_TIMEOUT)
        assert result.code == 0, result
    return binary


@dataclass
class Node:
    """A control plane node: its root directory, its address, and the etcd process that its kubelet would run."""

    host: Host
    kubeadm: Path
    name: str
    number: int
    etcd: ChildProcess | None = None

    def __post_init__(self) -> None:
        for directory in ("bin", "etc/kubernetes/pki/etcd"):
            (self.root / directory).mkdir(parents=True)
        shutil.copy(self.host.harness.binary, self.root / "bin" / "etcd")
        command = self.root / "bin" / "kubeadm"
        command.write_text(f'#!/bin/sh\nexec {self.kubeadm} --rootfs {self.root} "$@"\n')
        command.chmod(0o755)
        (self.root / "node.yaml").write_text(
            "apiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\n"
            f"nodeRegistration: {{name: {self.name}}}\nlocalAPIEndpoint: {{advertiseAddress: {self.address}}}\n"
        )
        self._ip("add")

    @property
    def address(self) -> str:
        return f"{NETWORK}{self.number}"

    @property
    def root(self) -> Path:
        return self.host.directory / self.name

    @property
    def manifest(self) -> Path:
        return self.root / "etc/kubernetes/manifests/etcd.yaml"

    @property
    def path(self) -> str:
        return f"{self.root / 'bin'}:{self.host.env['PATH']}"

    def run(self, script: str) -> None:
        """Run a shell script on this node, and fail at its first failing command."""
        result = self.host.run("sh", "-ec", script, cwd=self.root, PATH=self.path)
        assert result.code == 0, result

    def copy_etcd_ca(self, other: Node) -> None:
        """Copy the etcd CA from another node, as the documentation instructs."""
        for file in ("ca.crt", "ca.key"):
            shutil.copy(other.root / "etc/kubernetes/pki/etcd" / file, self.root / "etc/kubernetes/pki/etcd")

    def start_etcd(self) -> None:
        """Run the static pod. As on a separate machine, it has its own loopback and source addresses."""
        _, *args = yaml.safe_load(self.manifest.read_text())["spec"]["containers"][0]["command"]
        args = [arg.replace("127.0.0.1", f"127.0.0.{self.number}") for arg in args]
        args = [f"{arg},SetMemberLocalAddr=true" if arg.startswith("--feature-gates=") else arg for arg in args]
        self.etcd = ChildProcess(["chroot", str(self.root), "/bin/etcd", *args], self.root / "etcd.log")

    def stop(self) -> None:
        if self.etcd:
            self.etcd.terminate()
        self._ip("del")

    def _ip(self, action: str) -> None:
        subprocess.run(["ip", "address", action, f"{self.address}/32", "dev", "lo"], check=True)


@pytest.fixture
def nodes(host, kubeadm):
    """Yield a single-node control plane, configured in the worker as documented, and a node that is ready to join."""
    created = []
    try:
        created = [Node(host, kubeadm, name, number) for name, number in (("cp-1", 11), ("cp-4", 14))]
        first, new = created
        first.run("for phase in 'certs all' 'etcd local'; do kubeadm init phase $phase --config node.yaml; done")
        first.start_etcd()
        text = documented_blocks("The clusters file", "toml")[0].replace(
            "/etc/kubernetes", f"{first.root}/etc/kubernetes"
        )
        text = re.sub(r"cluster_id = .*\n", "", text)  # the example's ID is not this cluster's
        host.harness.more_tables = f"{text}[clusters.k8s.policy]\nmin_voters = 1\n"
        host.harness.write_clusters_file()
        new.copy_etcd_ca(first)
        eventually(lambda: host.harness.run("status", "k8s", "--json").code == 0, "the first member to be healthy")
        yield created
    finally:
        host.harness.more_tables = ""
        for node in created:
            with suppress(subprocess.CalledProcessError):
                node.stop()


def voters_after_join(harness: Harness, new: Node) -> list[str]:
    """Wait for the new member's change to succeed, and return the names of the voters."""
    result = harness.run("watch", "k8s", new.name, "--timeout", "50s", "--json")
    assert result.code == 0, (result, new.etcd and new.etcd.last_lines())
    return list(result.json["voters"])


def join_etcd_only(new: Node) -> None:
    """Follow the documented steps for an etcd-only node, with this node in place of cp-4."""
    for block in documented_blocks("Add only an etcd member"):
        new.run(block.replace("cp-4", new.name).replace(f"{NETWORK}14", new.address))
    new.start_etcd()


def test_etcd_only_node_joins(nodes, harness):
    """kubeadm starts the member with the configuration that `memberflow env` prints."""
    _, new = nodes
    join_etcd_only(new)
    assert voters_after_join(harness, new) == ["cp-1", "cp-4"]


@pytest.mark.parametrize("mistake", ["missing file", "repeated key"])
def test_etcd_only_node_gets_no_manifest_without_the_member_env(mistake, nodes):
    """Such a manifest would found an empty cluster. The block runs without `set -e`, as when it is pasted."""
    _, new = nodes
    add_learner, create_manifest = documented_blocks("Add only an etcd member")
    if mistake == "repeated key":
        new.run(add_learner)
        with (new.root / "etcd.yaml").open("a") as config:
            config.write('    extraArgs:\n    - {name: snapshot-count, value: "5000"}\n')
    result = new.host.run("sh", "-c", create_manifest, cwd=new.root, PATH=new.path)
    assert not new.manifest.exists(), result
    assert result.code != 0, result
    assert ("No such file" if mistake == "missing file" else '"extraArgs" already set') in result.stderr, result


def test_etcd_only_node_joins_with_the_clusters_own_settings(nodes, harness):
    _, new = nodes
    add_learner, create_manifest = documented_blocks("Add only an etcd member")
    new.run(add_learner)
    with (new.root / "etcd.yaml").open("a") as config:
        config.write('    - {name: snapshot-count, value: "5000"}\n')
        config.write("    dataDir: /data\nimageRepository: mirror.example\n")
    new.run(create_manifest)
    assert "--snapshot-count=5000" in new.manifest.read_text()
    assert "image: mirror.example/etcd:" in new.manifest.read_text()
    new.start_etcd()
    assert voters_after_join(harness, new) == ["cp-1", "cp-4"]
    assert (new.root / "data" / "member").is_dir()


class StubApiServer(BaseHTTPRequestHandler):
    """Serves the requests of `kubeadm join` and `kubeadm reset`."""

    def do_GET(self) -> None:
        body = next(response for substring, response in API_RESPONSES.items() if substring in self.path)
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps({"apiVersion": "v1", **body}).encode())

    def log_message(self, *_: object) -> None:
        """Suppress request logging."""


@pytest.fixture
def admin_conf():
    """Start a stub API server, and yield a kubeconfig for it."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), StubApiServer)
    Thread(target=server.serve_forever, daemon=True).start()
    cluster = {"name": "k8s", "cluster": {"server": f"http://127.0.0.1:{server.server_port}"}}
    context = {"name": "k8s", "context": {"cluster": "k8s", "user": "admin"}}
    user = {"name": "admin", "user": {"token": "none"}}
    entries = {"clusters": [cluster], "contexts": [context], "users": [user]}
    yield json.dumps({"apiVersion": "v1", "kind": "Config", "current-context": "k8s", **entries})
    server.shutdown()
    server.server_close()


def test_control_plane_node_joins_and_leaves(nodes, harness, admin_conf):
    """`kubeadm join` starts the learner that memberflow added, and `kubeadm reset` finds it already removed."""
    first, new = nodes
    for block in documented_blocks("Add a control plane node"):
        first.run(block)
    kubeadm_join_etcd(new, admin_conf)
    assert voters_after_join(harness, new) == ["cp-1", "cp-4"]
    for block in documented_blocks("Remove a control plane node"):
        first.run(block)
    (new.manifest.parent / "kube-apiserver.yaml").touch()  # marks it as a control plane node
    reset = new.host.run(new.root / "bin" / "kubeadm", "reset", "phase", "remove-etcd-member", "--v=5")
    assert reset.code == 0, reset
    assert "member was already removed" in reset.stderr, reset


def test_dead_control_plane_node_is_replaced(nodes, harness, kubeadm, admin_conf):
    """kubeadm starts the learner that the replacement added. The section's second block needs a real API server."""
    first, new = nodes
    others = [Node(first.host, kubeadm, name, number) for name, number in (("cp-2", 12), ("cp-3", 13))]
    nodes += others
    for other in others:
        other.copy_etcd_ca(first)
        join_etcd_only(other)
        assert other.name in voters_after_join(harness, other)
    others[1].etcd.kill()
    first.run(documented_blocks("Replace a dead control plane node")[0])
    kubeadm_join_etcd(new, admin_conf)
    assert voters_after_join(harness, new) == ["cp-1", "cp-2", "cp-4"]


def kubeadm_join_etcd(new: Node, admin_conf: str) -> None:
    """Run the etcd phase of `kubeadm join` on the new node."""
    new.run("kubeadm init phase certs all --config node.yaml")
    (new.root / "etc/kubernetes/admin.conf").write_text(admin_conf)
    join = ("join", "phase", "etcd-join", "--control-plane", "--node-name", new.name)
    address = ("--apiserver-advertise-address", new.address)
    kubeadm_join = ChildProcess([str(new.root / "bin" / "kubeadm"), *join, *address], new.root / "join.log")
    is_manifest_written = lambda: new.manifest.exists() and new.manifest.read_text().endswith("status: {}\n")  # noqa: E731
    eventually(lambda: is_manifest_written() or kubeadm_join.exit_code() is not None, "the etcd manifest")
    assert is_manifest_written(), kubeadm_join.last_lines()
    new.start_etcd()
    assert kubeadm_join.wait(180) == 0, kubeadm_join.last_lines()
