"""
Runs the services of deploy/compose.yaml without their images, using the arguments and environment from that file.

The processes share a private network namespace, in which each service name resolves to a loopback address.
"""

from __future__ import annotations

import os
import re
import shlex
import sys
from pathlib import Path

import pytest
import yaml
from provisioning import run

from memberflow.local.processes import ChildProcess, clean_environment
from support.env_files import parse_env
from support.harness.command import eventually
from support.harness.dev_server import temporal_cli
from support.harness.etcd_tools import skip_unavailable
from support.repository import ROOT

DEPLOY = ROOT / "deploy"
SERVICES = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]
PAGE = (ROOT / "docs" / "deploy.md").read_text()
(BLOCK,) = [b for b in re.findall(r"^```sh\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL) if "docker compose up" in b]
EXEC = "docker compose exec "


class Services:
    """The Compose services, as processes in a private network namespace."""

    def __init__(self, directory: Path, etcd: Path) -> None:
        self.directory = directory
        #: The entrypoint of each service's image.
        self._entrypoints = {name: [str(etcd)] for name in SERVICES}
        self._entrypoints["worker"] = ["memberflow"]
        self.addresses = {name: f"127.0.1.{number}" for number, name in enumerate(SERVICES, 1)}
        hosts = directory / "hosts"
        hosts.write_text("127.0.0.1 localhost\n" + "".join(f"{a} {name}\n" for name, a in self.addresses.items()))
        unshare = ["unshare", "--net", "--mount", "--propagation", "private", "sh", "-ec"]
        setup_script = 'ip link set lo up && mount --bind "$0" /etc/hosts && echo ready && exec sleep infinity'
        self._network = ChildProcess(
            [*unshare, setup_script, str(hosts)], directory / "network.log", clean_environment()
        )
        self._processes = [self._network]
        eventually(lambda: "ready" in (directory / "network.log").read_text(), "the network namespace")

    def start(self, name: str, **env_file: str) -> ChildProcess:
        """Start a service. As in Compose, its `environment` takes precedence over the variables of its `env_file`."""
        args = [self._localize(name, word) for word in SERVICES[name].get("command", [])]
        command = self.in_namespace([*self._entrypoints[name], *args])
        self._processes.append(ChildProcess(command, self.directory / f"{name}.log", env_file | self.env(name)))
        return self._processes[-1]

    def in_namespace(self, command: list[str]) -> list[str]:
        """Wrap a command so that it runs in the services' namespaces."""
        return ["nsenter", "--net", "--mount", f"--target={self._network.pid}", f"--wd={ROOT}", *command]

    def env(self, name: str) -> dict[str, str]:
        service_env = {key: self._localize(name, value) for key, value in SERVICES[name].get("environment", {}).items()}
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        # The image sets MEMBERFLOW_CLUSTERS to a path at which deploy/ is mounted.
        return {
            **clean_environment(),
            "PATH": path,
            "MEMBERFLOW_CLUSTERS": str(DEPLOY / "clusters.toml"),
            "MEMBERFLOW_TEMPORAL_CLI": temporal_cli(),
            **service_env,
        }

    def _localize(self, name: str, value: str) -> str:
        """Adapt a value from the file: volumes become test directories, and each etcd listens on its own address."""
        (self.directory / name).mkdir(exist_ok=True)
        for mount_point in ("/var/lib/etcd", "/tmp"):
            value = value.replace(mount_point, str(self.directory / name))
        return value.replace("0.0.0.0", self.addresses[name]) if name.startswith("etcd") else value

    def is_healthy(self, name: str) -> bool:
        """Run the service's health check from the Compose file."""
        _, program, *args = SERVICES[name]["healthcheck"]["test"]
        command = [*self._entrypoints[name], *args] if program == name else [program, *args]
        return run(*self.in_namespace(command), env=self.env(name)).code == 0

    def stop(self) -> None:
        for child in reversed(self._processes):
            child.terminate(timeout=20)


@pytest.fixture
def services(tmp_path, etcd_binary):
    """Start the same services as `docker compose up`, and wait until the worker is healthy."""
    if os.geteuid() != 0:
        skip_unavailable("creating a network namespace requires root")
    services = Services(tmp_path, etcd_binary)
    try:
        for name, service in SERVICES.items():
            if "profiles" not in service:
                services.start(name)
        eventually(lambda: services.is_healthy("worker"), "the worker to be healthy", 60)
        yield services
    finally:
        services.stop()


def test_documented_compose_commands_add_a_voter(services, tmp_path):
    """Run the documented `docker compose exec` commands in order. Starting etcd4 before its join does no harm."""
    lines = [line.partition(EXEC)[2] for line in BLOCK.splitlines() if EXEC in line]
    commands = [
        shlex.split(re.sub(r"; do .*| >.*", "", line.removeprefix("-T ").removeprefix("worker "))) for line in lines
    ]
    doctor, join, print_env, watch = commands

    def run_in_worker(args):
        return run(*services.in_namespace(args), env=services.env("worker"))

    eventually(lambda: run_in_worker(doctor).code == 0, "doctor to pass", 60)
    started_early = services.start("etcd4")
    eventually(lambda: started_early.exit_code() is not None, "etcd4 to exit instead of founding a cluster", 30)
    joined = run_in_worker(join)
    assert joined.code == 0, joined
    member_env = parse_env(run_in_worker(print_env).stdout)
    services.start("etcd4", **member_env)
    watched = run_in_worker(watch)
    assert watched.code == 0, watched
    assert "Added etcd4 to demo as a voter" in watched.stdout, watched
