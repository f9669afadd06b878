"""A machine with no Temporal configured, on which commands start a local Temporal dev server."""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from pathlib import Path

from memberflow.local.background import find
from memberflow.local.processes import clean_environment
from support.harness.dev_server import temporal_cli


class Machine:
    """A user's machine, isolated by its own state directory."""

    def __init__(self, harness):
        self.harness = harness
        self.state = Path(tempfile.mkdtemp(prefix="memberflow-"))  # socket paths have a length limit
        self.directory = self.state / "memberflow"
        overrides = {"XDG_STATE_HOME": str(self.state), "MEMBERFLOW_CLUSTERS": str(harness.clusters_file)}
        self.env = {**clean_environment(), **overrides, "MEMBERFLOW_TEMPORAL_CLI": temporal_cli()}

    def write_clusters_file(self, table='endpoints = ["http://127.0.0.1:1"]'):
        """Write a clusters file for this machine. By default, its cluster is unreachable."""
        file = self.state / "clusters.toml"
        file.write_text(f"[clusters.prod]\n{table}\n")
        self.env["MEMBERFLOW_CLUSTERS"] = str(file)

    def command(self, *args, **env):
        return self.harness.command(*args, env={**self.env, **env})

    def run(self, *args, **env):
        return self.command(*args, **env).wait(120)

    def supervisor_info(self):
        """Return the info that the background supervisor reports, or None if it is not running."""
        if supervisor := find(self.directory):
            supervisor.connection.close()
            return supervisor.info
        return None

    def processes(self):
        """Return the PIDs of the supervisor and its children (worker and Temporal), by role."""
        pid = str(self.supervisor_info()["pid"])
        ps = subprocess.run(["ps", "-o", "pid=,args=", "--ppid", pid], capture_output=True, text=True, check=True)
        children = dict(line.split(maxsplit=1) for line in ps.stdout.splitlines())
        pids = {("temporal" if "proxy" in args else "worker"): int(child) for child, args in children.items()}
        return {"supervisor": int(pid), **pids}

    def is_locked(self):
        """Return whether any of the background processes still holds the lock file."""
        lock = self.directory / "up.lock"
        return lock.exists() and subprocess.run(["flock", "-n", lock, "true"], check=False).returncode != 0

    def destroy(self):
        if running := find(self.directory):
            running.kill()
            running.connection.close()
        shutil.rmtree(self.state)
