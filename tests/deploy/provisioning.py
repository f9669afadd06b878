"""The environment for the examples in deploy/: a host with the CLI, and programs from PyPI."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

from memberflow.local.etcd_cluster import LocalMember
from memberflow.local.processes import clean_environment
from support.harness.command import CommandResult
from support.harness.core import Harness
from support.harness.relayed_cluster import Cluster
from support.repository import ROOT

EXAMPLES = ROOT / "deploy" / "provisioning"
PAGE = (ROOT / "docs" / "provisioning.md").read_text()
README = (ROOT / "README.md").read_text()
VERSION = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
COMMAND_TIMEOUT = 120


def run(
    *command: str | Path, env: dict[str, str], cwd: Path | None = None, timeout: float = COMMAND_TIMEOUT
) -> CommandResult:
    """Run a command to completion."""
    completed = subprocess.run(
        [str(part) for part in command],
        env=env,
        cwd=cwd,
        timeout=timeout,
        capture_output=True,
        text=True,
        check=False,
        stdin=subprocess.DEVNULL,
    )
    return CommandResult(completed.returncode, completed.stdout, completed.stderr)


def documented_command(start: str) -> str:
    """Return the only line of docs/provisioning.md that begins with `start`."""
    (line,) = [line for line in PAGE.splitlines() if line.startswith(start)]
    return line


def code_blocks(heading: str, page: str = PAGE) -> list[str]:
    """Return the code blocks between `heading` and the page's next second-level heading."""
    section = page.partition(f"\n{heading}\n")[2].partition("\n## ")[0]
    return re.findall(r"^ *```\w+\n(.*?)^ *```", section, re.MULTILINE | re.DOTALL)


def release_notes(files: str) -> str:
    """Return the release notes for a release whose artifacts are at the URL `files`."""
    return (ROOT / "deploy" / "release.md").read_text().replace("FILES", files).replace("VERSION", VERSION)


@contextmanager
def serve_directory(folder: Path) -> Iterator[str]:
    """Serve a directory over HTTP, and yield its URL."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=folder))
    Thread(target=server.serve_forever, daemon=True).start()
    yield f"http://127.0.0.1:{server.server_port}"
    server.shutdown()
    server.server_close()


def uv() -> str:
    """Return the uv executable that runs these tests."""
    return os.environ.get("UV") or shutil.which("uv") or "uv"


@dataclass
class Tools:
    """Installs programs from PyPI, each into its own virtual environment."""

    directory: Path

    def install(self, name: str, *requirements: str) -> Path:
        """Install the requirements if necessary, and return the environment's bin directory."""
        venv = self.directory / name
        if not venv.exists():
            for command in (["venv", venv], ["pip", "install", "--python", venv, *requirements]):
                result = run(uv(), "--quiet", *command, env=dict(os.environ), timeout=240)
                assert result.code == 0, result
        return venv / "bin"


@dataclass
class Host:
    """A machine that starts changes and also hosts the new member."""

    harness: Harness
    http: str
    directory: Path

    @property
    def env(self) -> dict[str, str]:
        return {
            **clean_environment(),
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "TEMPORAL_ADDRESS": self.harness.server.address,
            "TEMPORAL_HTTP": self.http,
        }

    def run(
        self, *command: str | Path, cwd: Path | None = None, timeout: float = COMMAND_TIMEOUT, **env: str
    ) -> CommandResult:
        return run(*command, env={**self.env, **env}, cwd=cwd, timeout=timeout)

    def start_member(self, member: LocalMember, env_file: Path) -> None:
        """Start etcd with the member env in `env_file`, as parsed by a shell."""
        result = run("sh", "-c", 'set -a && . "$0" && env --null', env_file, env={})
        member_env = dict(line.split("=", 1) for line in result.stdout.split("\0") if line.startswith("ETCD_"))
        member.start(member_env)

    def kill_pid_in(self, file: Path) -> None:
        """Kill the process whose PID a start script wrote to `file`, if there is one."""
        if file.exists():
            with suppress(ProcessLookupError):
                os.kill(int(file.read_text()), signal.SIGKILL)

    def start_script(self, member: LocalMember, env_file: Path) -> Path:
        """Write a script that starts etcd in the background with the member env, as a systemd unit would."""
        script = self.directory / f"start-{member.name}"
        listen_flags = f"--listen-client-urls={member.client_url} --listen-peer-urls={member.peer_url}"
        etcd = (
            f"{member.binary} --data-dir={member.directory} {listen_flags} --advertise-client-urls={member.advertised}"
        )
        pid = self.directory / f"{member.name}.pid"
        script.write_text(
            f"#!/bin/sh\nset -a && . {env_file} && exec setsid {etcd} >{self.directory}/etcd.log 2>&1 &\n"
            f"echo $! >{pid}\n"
        )
        script.chmod(0o755)
        return script

    def voters(self, cluster: Cluster) -> set[str]:
        """Return the names of the voters in etcd's member list."""
        return {member.name for member in cluster.member_list() if not member.isLearner}
