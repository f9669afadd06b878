"""docs/kubeadm.md: its lines are run with kubeadm's own binary. A folder is a machine, and the test is its kubelet."""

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
from provisioning import ROOT, Host, run

from memberflow.local.processes import ChildProcess
from memberflow.settings import cache_dir
from support.harness.command import eventually
from support.harness.core import Harness
from support.harness.etcd_tools import GO_MODULES

# The first run builds kubeadm: ten minutes of one core.
BUILD_SECONDS = 10 * 60
pytestmark = pytest.mark.timeout(3 * BUILD_SECONDS)
PAGE = (ROOT / "docs" / "kubeadm.md").read_text()
VERSION = re.findall(r"k8s.io/kubernetes v(\S+)", (GO_MODULES / "kubeadm" / "go.mod").read_text())[0]
# kubeadm takes no loopback address. These are for documentation, so they are nobody's.
NETWORK = "198.51.100."
# The part of an API server that `kubeadm join` reads before it adds its member.
CONFIG = {
    "ClusterConfiguration": "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\n"
    f"kubernetesVersion: v{VERSION}\n",
    "kubelet": "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n",
    "config.conf": "apiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\n",
}
# Its list of pods: one is etcd of the first node, and the API server of the node that asks.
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
# What it answers to a question with this word in its path.
ANSWERS = {
    "/configmaps/": {"kind": "ConfigMap", "data": CONFIG},
    "/nodes/": {"kind": "Node", "metadata": {"name": "cp-4"}},
    "/pods": {"kind": "PodList", "items": [POD]},
}


def blocks(title: str, language: str = "sh") -> list[str]:
    """The blocks of a section of the page, with addresses of this test."""
    section = PAGE.partition(f"\n## {title}\n")[2].partition("\n## ")[0]
    found = re.findall(rf"^```{language}\n(.*?)^```", section, re.MULTILINE | re.DOTALL)
    return [block.replace("10.0.0.", NETWORK) for block in found]


@pytest.fixture(scope="session")
def kubeadm():
    """kubeadm, built once from its Go module."""
    binary = cache_dir() / f"kubeadm-{VERSION}"
    if not binary.exists():
        major, minor, _ = VERSION.split(".")
        told = {"gitVersion": f"v{VERSION}", "gitMajor": major, "gitMinor": minor}
        flags = " ".join(f"-X k8s.io/component-base/version.{key}={value}" for key, value in told.items())
        command = ("go", "build", "-trimpath", f"-ldflags=-s -w {flags}", "-o", binary, ".")
        env = {**os.environ, "CGO_ENABLED": "0"}
        done = run(*command, env=env, cwd=GO_MODULES / "kubeadm", timeout=2 * BUILD_SECONDS)
        assert done.code == 0, done
    return binary


@dataclass
class Node:
    """A machine of a control plane: its files, its address, and the etcd that its kubelet runs."""

    host: Host
    kubeadm: Path
    name: str
    number: int
    etcd: ChildProcess | None = None

    def __post_init__(self) -> None:
        for folder in ("bin", "etc/kubernetes/pki/etcd"):
            (self.root / folder).mkdir(parents=True)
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
        """Runs lines in a shell on this machine. The first failure ends them."""
        done = self.host.run("sh", "-ec", script, cwd=self.root, PATH=self.path)
        assert done.code == 0, done

    def trust(self, other: Node) -> None:
        """Takes over the CA of another node's etcd, as the page says."""
        for file in ("ca.crt", "ca.key"):
            shutil.copy(other.root / "etc/kubernetes/pki/etcd" / file, self.root / "etc/kubernetes/pki/etcd")

    def start_etcd(self) -> None:
        """Runs the static pod. Like another machine, it has its own loopback address, and calls others from its own."""
        _, *args = yaml.safe_load(self.manifest.read_text())["spec"]["containers"][0]["command"]
        args = [arg.replace("127.0.0.1", f"127.0.0.{self.number}") for arg in args]
        args = [f"{arg},SetMemberLocalAddr=true" if arg.startswith("--feature-gates=") else arg for arg in args]
        self.etcd = ChildProcess(["chroot", str(self.root), "/bin/etcd", *args], self.root / "etcd.log")

    def stop(self) -> None:
        if self.etcd:
            self.etcd.terminate()
        self._ip("del")

    def _ip(self, act: str) -> None:
        subprocess.run(["ip", "address", act, f"{self.address}/32", "dev", "lo"], check=True)


@pytest.fixture
def nodes(host, kubeadm):
    """A control plane of one node, which the worker knows as the page says, and a machine that is to join it."""
    made = []
    try:
        made = [Node(host, kubeadm, name, number) for name, number in (("cp-1", 11), ("cp-4", 14))]
        first, new = made
        first.run("for phase in 'certs all' 'etcd local'; do kubeadm init phase $phase --config node.yaml; done")
        first.start_etcd()
        text = blocks("The clusters file", "toml")[0].replace("/etc/kubernetes", f"{first.root}/etc/kubernetes")
        host.harness.more_tables = f"{text}[clusters.k8s.policy]\nmin_voters = 1\n"
        host.harness.write_clusters_file()
        new.trust(first)
        eventually(lambda: host.harness.run("status", "k8s", "--json").code == 0, "the first member")
        yield made
    finally:
        host.harness.more_tables = ""
        for node in made:
            with suppress(subprocess.CalledProcessError):
                node.stop()


def voters(harness: Harness, new: Node) -> list[str]:
    """The voters after the change of the new member, which ends well."""
    end = harness.run("watch", "k8s", new.name, "--timeout", "50s", "--json")
    assert end.code == 0, (end, new.etcd and new.etcd.last_lines())
    return list(end.json["voters"])


def start_etcd_alone(new: Node) -> None:
    """As the page says, where it is about cp-4."""
    for block in blocks("etcd alone"):
        new.run(block.replace("cp-4", new.name).replace(f"{NETWORK}14", new.address))
    new.start_etcd()


def test_etcd_alone(nodes, harness):
    """kubeadm starts the member with the configuration that `env` prints."""
    _, new = nodes
    start_etcd_alone(new)
    assert voters(harness, new) == ["cp-1", "cp-4"]


class ApiServer(BaseHTTPRequestHandler):
    """Answers `kubeadm join` and `kubeadm reset`."""

    def do_GET(self) -> None:
        found = next(answer for word, answer in ANSWERS.items() if word in self.path)
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps({"apiVersion": "v1", **found}).encode())

    def log_message(self, *_: object) -> None:
        """Stays silent."""


@pytest.fixture
def admin_conf():
    """The credentials of an API server."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), ApiServer)
    Thread(target=server.serve_forever, daemon=True).start()
    cluster = {"name": "k8s", "cluster": {"server": f"http://127.0.0.1:{server.server_port}"}}
    context = {"name": "k8s", "context": {"cluster": "k8s", "user": "admin"}}
    user = {"name": "admin", "user": {"token": "none"}}
    lists = {"clusters": [cluster], "contexts": [context], "users": [user]}
    yield json.dumps({"apiVersion": "v1", "kind": "Config", "current-context": "k8s", **lists})
    server.shutdown()
    server.server_close()


def test_a_control_plane_node_joins_and_leaves(nodes, harness, admin_conf):
    """kubeadm finds the learner that memberflow has added, and starts it. Its reset finds no member to remove."""
    first, new = nodes
    for block in blocks("A control plane node joins"):
        first.run(block)
    join_by_kubeadm(new, admin_conf)
    assert voters(harness, new) == ["cp-1", "cp-4"]
    for block in blocks("A node leaves"):
        first.run(block)
    (new.manifest.parent / "kube-apiserver.yaml").touch()  # what makes it a control plane node
    reset = new.host.run(new.root / "bin" / "kubeadm", "reset", "phase", "remove-etcd-member", "--v=5")
    assert (reset.code, "member was already removed" in reset.stderr) == (0, True), reset


def test_a_dead_node_of_three_is_replaced(nodes, harness, kubeadm, admin_conf):
    """kubeadm finds the learner that the replacement has added. The page's second block needs an API server."""
    first, new = nodes
    others = [Node(first.host, kubeadm, name, number) for name, number in (("cp-2", 12), ("cp-3", 13))]
    nodes += others
    for other in others:
        other.trust(first)
        start_etcd_alone(other)
        assert other.name in voters(harness, other)
    others[1].etcd.kill()
    first.run(blocks("One of three nodes is dead")[0])
    join_by_kubeadm(new, admin_conf)
    assert voters(harness, new) == ["cp-1", "cp-2", "cp-4"]


def join_by_kubeadm(new: Node, admin_conf: str) -> None:
    """The part of `kubeadm join` that is about etcd, on the new node."""
    new.run("kubeadm init phase certs all --config node.yaml")
    (new.root / "etc/kubernetes/admin.conf").write_text(admin_conf)
    join = ("join", "phase", "etcd-join", "--control-plane", "--node-name", new.name)
    address = ("--apiserver-advertise-address", new.address)
    joining = ChildProcess([str(new.root / "bin" / "kubeadm"), *join, *address], new.root / "join.log")
    written = lambda: new.manifest.exists() and new.manifest.read_text().endswith("status: {}\n")  # noqa: E731
    eventually(lambda: written() or joining.exit_code() is not None, "the manifest")
    assert written(), joining.last_lines()
    new.start_etcd()
    assert joining.wait(180) == 0, joining.last_lines()
