"""Simulates the autoscaling group of docs/autoscaling.md, with one container for each machine."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from http.client import HTTPConnection
from itertools import product
from pathlib import Path
from string import Template
from threading import Event
from typing import Any
from uuid import uuid4

import trustme
import yaml
from container_network import ContainerNetwork
from docker import DockerClient
from docker.errors import APIError
from docker.models.containers import Container
from provisioning import EXAMPLES, run

from memberflow.etcd.stubs import rpc_pb2
from memberflow.etcd.transport.connection import etcd3
from memberflow.local.processes import ChildProcess, clean_environment
from support.faults.disks import held_syscalls
from support.harness.command import CommandResult, eventually
from support.harness.containers import build_etcd, checkout_container_settings, temporal_container_settings
from support.repository import ROOT

PAGE = (ROOT / "docs" / "autoscaling.md").read_text()
CLUSTERS_FILE = textwrap.dedent(re.search(r"```toml\n(.*?) *```", PAGE, re.DOTALL)[1])
DNS_NAME = re.search(r"https://([^:]+)", CLUSTERS_FILE)[1]
HOOK = re.search(r"^ +(memberflow retire .*)", PAGE, re.MULTILINE)[1]
USER_DATA = yaml.safe_load((EXAMPLES / "cloud-init" / "user-data.yaml").read_text())
ENV_FILE, UNIT = (file["content"] for file in USER_DATA["write_files"])
#: Seconds to wait for anything that involves a change.
TIMEOUT = 300


class AutoscalingGroup(ContainerNetwork):
    """
    The machines, a worker and Temporal. The tests act as the cloud.

    Every machine has a new name and certificate, by default a new address, and runs the start command of the cloud-init
    example. The worker knows only the group's DNS name. The hook runs on the host.
    """

    def __init__(self, engine: DockerClient, etcd: Path, directory: Path, size: int) -> None:
        super().__init__(engine, directory)
        self._etcd, self.size = etcd, size
        build_etcd(engine, etcd, self._name)
        self._authority = trustme.CA()
        self._hooks: list[ChildProcess] = []
        self.machines: dict[str, Container] = {}
        self.cluster_id = ""

    def start(self) -> None:
        """Start Temporal and a worker."""
        self._config = self._issue_certificates("worker", ["client"], "memberflow.example")
        self.write_clusters_file()
        _, address = self._run(temporal_container_settings(self._name) | {"hostname": "temporal"}, ["temporal.example"])
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        self._operator_env = {**clean_environment(), "PATH": path, "TEMPORAL_ADDRESS": f"{address}:7233"}
        settings = checkout_container_settings(self._name, "memberflow", "worker")
        settings["environment"] |= {
            "TEMPORAL_ADDRESS": "temporal.example:7233",
            "MEMBERFLOW_CLUSTERS": "/etc/memberflow/clusters.toml",
        }
        settings["volumes"].append(f"{self._config}:/etc/memberflow:ro")
        self.worker, _ = self._run(settings | {"hostname": "worker"}, [])
        self.wait_for_log(self.worker, "worker started")

    def write_clusters_file(self, replace_dead_after: str = "15s", stall_timeout: str = "5m") -> None:
        durations = f'"{replace_dead_after}"\nstall_timeout = "{stall_timeout}"'
        text = CLUSTERS_FILE.replace('"10m"', durations).replace("10.0.0.0/24", self.subnet)
        if self.cluster_id:
            text = text.replace("]\n", f']\ncluster_id = "{self.cluster_id}"\n', 1)
        (self._config / "new.toml").write_text(text)
        (self._config / "new.toml").replace(self._config / "clusters.toml")

    # ---- What the cloud does ----

    def launch(self, *, is_founder: bool = False, address: str = "", **limits: Any) -> str:
        """Start a machine, and return its member's name."""
        name, address = f"etcd-i-{uuid4().hex[:8]}", address or str(next(self._free_addresses))
        env = dict(re.findall(r"^(\w+)=(.*)", ENV_FILE, re.MULTILINE))
        env |= {"NAME": name, "PEER_URL": f"https://{address}:2380", "CLIENT_URL": f"https://{address}:2379"}
        if self.cluster_id:
            env["EXEC_OPTIONS"] = f"--cluster-id={self.cluster_id}"
        if is_founder:
            env["ETCD_INITIAL_CLUSTER"] = f"{name}={env['PEER_URL']}"
        command = re.search(r"ExecStart=(.*)", UNIT.replace("\\\n", ""))[1]
        # The host's /usr hides the image's.
        command = command.replace("/usr/local/bin/memberflow", "memberflow").replace("/usr/local/bin/etcd", "/etcd")
        settings = checkout_container_settings(self._name, *Template(command).substitute(env).split())
        settings["environment"] |= env
        tls = self._issue_certificates(name, ["server", "peer"], address, DNS_NAME)
        settings["volumes"] += [f"{self._etcd}:/etcd:ro", f"{tls}:/etc/etcd/tls:ro"]
        (tls / "temporal.toml").write_text('[profile.default]\naddress = "temporal.example:7233"\n')
        settings["volumes"].append(f"{tls}/temporal.toml:{env['TEMPORAL_CONFIG_FILE']}:ro")
        settings |= {"hostname": name, "restart_policy": {"Name": "always"}, **limits}
        self.machines[name], self.addresses[name] = self._run(settings, [DNS_NAME], address)
        return name

    def destroy(self, name: str) -> None:
        """Power a machine off, and delete its disk."""
        del self.addresses[name]
        self._remove(self.machines.pop(name))

    def start_hook(self, name: str, desired_size: int = 0) -> ChildProcess:
        variables = {"INSTANCE_ID": name.removeprefix("etcd-"), "DESIRED_SIZE": desired_size or self.size}
        argv = shlex.split(Template(HOOK).substitute(variables))
        log = self._directory / f"hook-{len(self._hooks)}-{name}.log"
        self._hooks.append(ChildProcess(argv, log, self._operator_env))
        return self._hooks[-1]

    def run_hook(self, name: str) -> None:
        hook = self.start_hook(name)
        assert hook.wait(TIMEOUT) == 0, hook.last_lines()

    def retire(self, name: str) -> None:
        """Terminate a machine as the page describes."""
        self.run_hook(name)
        self.destroy(name)
        self.run_hook(name)

    def probe(self, name: str, path: str) -> int:
        """Return the HTTP status of a health check, or 0 if there is no response."""
        try:
            with closing(HTTPConnection(self.addresses[name], 2381, timeout=15)) as connection:
                connection.request("GET", path)
                return connection.getresponse().status
        except OSError:
            return 0

    # ---- How a machine gets sick ----

    def hung_disk(self, name: str) -> AbstractContextManager[None]:
        return held_syscalls(self._pid(name), "fdatasync")

    @contextmanager
    def crash_loop(self, name: str) -> Iterator[None]:
        """Kill etcd a few seconds after each start. It is never down for as long as `replace_dead_after`."""
        machine, is_over = self.machines[name], Event()

        def crash_repeatedly() -> None:
            while not is_over.wait(3):
                with suppress(APIError):  # etcd has exited by itself, because its member was removed
                    machine.kill()
                is_over.wait(3)
                machine.start()
                while self.probe(name, "/livez") != 200 and not is_over.wait(0.2):
                    pass

        machine.kill()
        machine.start()
        with ThreadPoolExecutor() as executor:
            crashes = executor.submit(crash_repeatedly)
            try:
                yield
            finally:
                is_over.set()
            crashes.result()

    @contextmanager
    def cut_off(self, name: str) -> Iterator[None]:
        """Drop the machine's peer traffic, for good. Clients and the worker still reach it."""
        for chain, port in product(("INPUT", "OUTPUT"), ("--sport", "--dport")):
            rule = ["iptables", "-A", chain, "-p", "tcp", port, "2380", "-j", "DROP"]
            subprocess.run(["nsenter", "--net", f"--target={self._pid(name)}", *rule], check=True)
        yield

    def _pid(self, name: str) -> int:
        """Return the host's process ID of the machine's etcd."""
        processes = self.machines[name].top(ps_args="-o pid,comm")["Processes"]
        return next(int(pid) for pid, program in processes if program == "etcd")

    # ---- What the tests observe ----

    def memberflow(self, *args: str) -> CommandResult:
        return run("memberflow", *args, env=self._operator_env, timeout=TIMEOUT)

    def wait_for_log(self, container: Container, text: str) -> None:
        eventually(lambda: text.encode() in container.logs(), f"{text!r} in the log", TIMEOUT, 0.5)

    def wait_until_voters(self, *names: str) -> None:
        eventually(lambda: all(map(self._is_voter, names)), f"{names} to vote", TIMEOUT, 0.5)

    def _is_voter(self, name: str) -> bool:
        """
        Probe /readyz twice, because a learner can pass it once (measured on etcd 3.7.1).

        A new member learns from its first snapshot that it is a learner. An earlier request can pass that check, and
        then wait for the snapshot in its linearizable read.
        """
        return all(self.probe(name, "/readyz") == 200 for _ in range(2))

    def members(self) -> dict[str, Any]:
        """Return etcd's member list, by name."""
        with self.client(next(iter(self.machines))) as client:
            listed = client.clusterstub.MemberList(rpc_pb2.MemberListRequest(linearizable=True), timeout=20).members
        return {member.name or f"{member.ID:x}": member for member in listed}

    def client(self, name: str, timeout: float = 20) -> closing[Any]:
        files = {"ca_cert": "ca.crt", "cert_cert": "client.crt", "cert_key": "client.key"}
        paths = {key: self._config / file for key, file in files.items()}
        options = [("grpc.enable_http_proxy", 0)]
        return closing(etcd3.client(self.addresses[name], 2379, timeout=timeout, grpc_options=options, **paths))

    def remove(self) -> None:
        for hook in self._hooks:
            hook.kill()
        super().remove()
        self._engine.images.remove(self._name)

    def _issue_certificates(self, machine: str, files: list[str], *names: str) -> Path:
        directory = self._directory / machine
        directory.mkdir()
        self._authority.cert_pem.write_to_path(directory / "ca.crt")
        issued = self._authority.issue_cert(*names)
        for file in files:
            issued.cert_chain_pems[0].write_to_path(directory / f"{file}.crt")
            issued.private_key_pem.write_to_path(directory / f"{file}.key")
            (directory / f"{file}.key").chmod(0o600)
        return directory
