"""A production Temporal deployment that follows docs/deploy.md: two servers on PostgreSQL, behind HAProxy."""

from __future__ import annotations

import json
import os
import re
import secrets
import shutil
import socket
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from provisioning import run

from memberflow.local.processes import ChildProcess, clean_environment
from memberflow.local.programs import cache_lock
from memberflow.settings import cache_dir
from support.harness.command import eventually
from support.harness.dev_server import temporal_cli
from support.harness.etcd_tools import GO_BUILD, skip_unavailable
from support.repository import ROOT

SECTION = (ROOT / "docs" / "deploy.md").read_text().partition("\n## Temporal on PostgreSQL\n")[2].partition("\n## ")[0]
BLOCKS = re.findall(r"^```\w*\n(.*?)^```", SECTION, re.MULTILINE | re.DOTALL)
ROLE, DOWNLOAD, DATABASES, SERVER, BALANCER, NAMESPACE, MTLS, AUTHORIZER, PROFILE, SECURED_NAMESPACE = BLOCKS
VERSION = re.findall(r"/v([\d.]+)/", DOWNLOAD)[0]
# The go.sum hash of this version's Go module.
SUM = "h1:grI5B5cBEMRJnDzGKtsxQRQpsNPisej1B6WgVksc9EM="
PROGRAMS = {"temporal-server": "./cmd/server", "temporal-sql-tool": "./cmd/tools/sql"}
BUILD_TIMEOUT = 40 * 60
AS_POSTGRES = ("setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups", "--")


def release() -> Path:
    """
    Return the release archive that the docs download, built from its Go module and cached.

    The build takes several minutes on two cores.
    """
    archive = cache_dir() / f"temporal-{VERSION}.tar.gz"
    with cache_lock("temporal-server", print):  # test files run in parallel
        if not archive.exists():
            _build_release(archive)
    return archive


def _build_release(archive: Path) -> None:
    env = dict(os.environ)
    module = json.loads(run("go", "mod", "download", "-json", f"go.temporal.io/server@v{VERSION}", env=env).stdout)
    assert module["Sum"] == SUM
    with tempfile.TemporaryDirectory(dir=archive.parent) as folder:
        with tarfile.open(f"{folder}/archive", "w:gz") as tar:
            for name, package in PROGRAMS.items():
                build = (*GO_BUILD, "-tags=disable_grpc_modules", "-ldflags=-s -w", "-o", f"{folder}/{name}")
                built = run(*build, package, env=env, cwd=Path(module["Dir"]), timeout=BUILD_TIMEOUT)
                assert built.code == 0, built
                tar.add(f"{folder}/{name}", name)
        Path(f"{folder}/archive").replace(archive)


def _is_listening(host: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


class ProductionTemporal:
    """
    PostgreSQL, two Temporal servers and a load balancer.

    They use the documented ports, on a random loopback network.
    """

    def __init__(self, folder: Path) -> None:
        installed = [*Path("/usr/lib/postgresql").glob("*/bin")]
        if os.geteuid() != 0 or not installed or not shutil.which("haproxy"):
            skip_unavailable("Temporal's production server needs root: apt-get install postgresql haproxy")
        self._folder = folder
        self._network = f"127.{secrets.randbelow(254) + 1}.{secrets.randbelow(255)}."
        self._postgresql = max(installed)
        #: The postgres user has no access to pytest's temporary directories.
        self._data = Path(tempfile.mkdtemp(dir="/var/lib/postgresql"))
        self._running: dict[str, ChildProcess] = {}
        path = f"{folder}/bin:{Path(sys.executable).parent}:{os.environ['PATH']}"
        self._env = {**clean_environment(), "PATH": path, "PGHOST": str(self._data)}

    @property
    def address(self) -> str:
        """The address of the load balancer."""
        return self._localize("10.0.0.30:7233")

    def start(self) -> None:
        """Follow the documented steps, from an empty PostgreSQL to a Temporal namespace."""
        self._install()
        self.start_process()
        self._start("two", "sh", "-ec", self._localize(SERVER.replace("10.0.0.31", "10.0.0.32")))
        self._start_balancer()
        create = ("sh", "-ec", self._localize(NAMESPACE))
        eventually(lambda: run(*create, env=self._env).code == 0, "the namespace", 120, 1)

    def _install(self) -> None:
        shutil.chown(self._data, "postgres")
        self._as_postgres(f"{self._postgresql}/initdb --auth-local=peer --auth-host=scram-sha-256 {self._data}/db")
        self.start_postgresql()
        self._as_postgres(ROLE)
        (self._folder / "bin").mkdir()
        (self._folder / "bin" / "temporal").symlink_to(temporal_cli())
        curl = self._folder / "bin" / "curl"
        archive = f"temporal_{VERSION}_linux_amd64.tar.gz"
        curl.write_text(f"#!/bin/sh\nln -s {release()} {archive} && sha256sum {archive} >checksums.txt\n")
        curl.chmod(0o755)
        self._run("sh", "-ec", self._localize(DOWNLOAD))
        self._run("sh", "-ec", self._localize(DATABASES))

    def _start_balancer(self) -> None:
        (self._folder / "haproxy.cfg").write_text(self._localize(BALANCER))
        self._start("balancer", "haproxy", "-f", f"{self._folder}/haproxy.cfg")

    def start_process(self, script: str = SERVER) -> None:
        """Start the first server, and wait until it is listening."""
        self._start("one", "sh", "-ec", self._localize(script))
        eventually(lambda: _is_listening(self._localize("10.0.0.31"), 7235), "the first server")

    def kill(self) -> None:
        """Kill the first server. The second one keeps running."""
        self._running["one"].kill()

    def start_postgresql(self) -> None:
        listen_flags = f"-c listen_addresses={self._localize('10.0.0.30')} -c unix_socket_directories={self._data}"
        command = f"exec {self._postgresql}/postgres -D {self._data}/db {listen_flags}"
        self._start("postgresql", *AS_POSTGRES, "sh", "-ec", command)
        eventually(lambda: "ready to accept" in self._running["postgresql"].last_lines(), "PostgreSQL", 60)

    @contextmanager
    def without_database(self) -> Iterator[None]:
        """Kill PostgreSQL, and restart it when the block exits."""
        self._running["postgresql"].kill()
        try:
            yield
        finally:
            self.start_postgresql()

    @contextmanager
    def without_visibility(self) -> Iterator[None]:
        """Block the servers' access to the visibility database until the block exits."""
        self._allow_visibility_connections("false")
        try:
            yield
        finally:
            self._allow_visibility_connections("true")

    def _allow_visibility_connections(self, allowed: str) -> None:
        disconnect = "select pg_terminate_backend(pid) from pg_stat_activity where datname = 'temporal_visibility'"
        self._as_postgres(f'psql -c "alter database temporal_visibility allow_connections {allowed}" -c "{disconnect}"')

    def stop(self) -> None:
        for process in reversed(self._running.values()):
            process.terminate()
        shutil.rmtree(self._data)

    def _localize(self, text: str) -> str:
        """Rewrite the addresses and paths in a documented command to those of this deployment."""
        substitutions = {"10.0.0.": self._network, "/usr/local/bin": f"{self._folder}/bin", "/etc": str(self._folder)}
        return re.sub("|".join(map(re.escape, substitutions)), lambda match: substitutions[match[0]], text)

    def _as_postgres(self, command: str) -> None:
        self._run(*AS_POSTGRES, "sh", "-ec", command)

    def _run(self, *command: str) -> None:
        result = run(*command, env=self._env, cwd=self._data)
        assert result.code == 0, result

    def _start(self, name: str, *command: str) -> None:
        self._running[name] = ChildProcess(command, self._folder / f"{name}.log", self._env)
