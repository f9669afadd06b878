"""A Patroni node with its PostgreSQL, on loopback ports and with Patroni's default timing."""

from __future__ import annotations

import json
import os
import signal
from contextlib import suppress
from pathlib import Path
from typing import Any

import yaml
from provisioning import run

from memberflow.local import loopback
from memberflow.local.processes import ChildProcess, clean_environment, free_port
from support.harness.command import CommandResult, eventually
from support.harness.etcd_tools import skip_unavailable

REQUIREMENT = "patroni[etcd3,psycopg3]==4.1.5"
# PostgreSQL refuses to run as root. In a user namespace, it keeps access to pytest's temporary directories.
AS_POSTGRES = ("unshare", "--map-user=postgres", "--map-group=postgres", "--")


class PatroniNode:
    """One node of the Patroni cluster `db`. `programs` is the directory that contains patroni and patronictl."""

    def __init__(self, directory: Path, programs: Path) -> None:
        installed = [*Path("/usr/lib/postgresql").glob("*/bin")]
        if not installed:
            skip_unavailable("Patroni needs PostgreSQL: apt-get install postgresql")
        directory.mkdir()
        self.directory = directory
        self._api, self._port = f"127.0.0.1:{free_port()}", free_port()
        self._env = {**clean_environment(), "PATH": f"{programs}:{max(installed)}:{os.environ['PATH']}"}
        self._process: ChildProcess | None = None

    def configure(self, hosts: str) -> None:
        """Write patroni.yml with these etcd hosts, separated by commas."""
        address = f"127.0.0.1:{self._port}"
        config = {
            "scope": "db",
            "name": self.directory.name,
            "etcd3": {"hosts": hosts},
            "restapi": {"listen": self._api, "connect_address": self._api},
            "bootstrap": {"dcs": {}, "initdb": ["no-sync", {"locale": "C"}, {"encoding": "UTF8"}]},
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "data_dir": str(self.directory / "data"),
                "pgpass": str(self.directory / "pgpass"),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "parameters": {"unix_socket_directories": ""},
                "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
                "basebackup": {"checkpoint": "fast"},
            },
        }
        (self.directory / "patroni.yml").write_text(yaml.safe_dump(config))

    def start(self) -> None:
        """Start Patroni, and wait until it reports that PostgreSQL is running."""
        command = (*AS_POSTGRES, "patroni", str(self.directory / "patroni.yml"))
        self._process = ChildProcess(command, self.directory / "patroni.log", self._env)
        eventually(lambda: self.get("patroni").get("state") == "running", "Patroni to run PostgreSQL", 120)

    def restart(self) -> None:
        """Restart Patroni as systemd does with `KillMode=process`, which leaves PostgreSQL to Patroni."""
        assert self._process
        self._process.terminate(timeout=30)
        self.start()

    def get(self, path: str) -> dict[str, Any]:
        """Return the response of Patroni's REST API, or an empty dictionary if there is none."""
        try:
            return json.loads(loopback.get(f"http://{self._api}/{path}", timeout=5))
        except OSError:
            return {}

    def log(self) -> str:
        return (self.directory / "patroni.log").read_text()

    def run(self, *command: str) -> CommandResult:
        """Run a command in the directory of patroni.yml."""
        return run(*command, env=self._env, cwd=self.directory)

    def sql(self, statement: str) -> CommandResult:
        return self.run("psql", f"postgresql://postgres@127.0.0.1:{self._port}", "--no-psqlrc", "-Atc", statement)

    def stop(self) -> None:
        """Kill Patroni, and shut PostgreSQL down immediately."""
        if self._process:
            self._process.kill()
        with suppress(FileNotFoundError, ProcessLookupError):
            os.kill(int((self.directory / "data" / "postmaster.pid").read_text().split()[0]), signal.SIGQUIT)
