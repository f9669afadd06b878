"""A machine on which no Temporal is configured, and the processes that commands start there."""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from pathlib import Path

from memberflow.local.background import find
from memberflow.local.processes import clean_environment


class Machine:
    """One user's machine, with processes of its own."""

    def __init__(self, lab):
        self.lab = lab
        self.state = Path(tempfile.mkdtemp(prefix="memberflow-"))  # a socket's path is short
        self.folder = self.state / "memberflow"
        own = {"XDG_STATE_HOME": str(self.state), "MEMBERFLOW_CLUSTERS": str(lab.clusters_file)}
        self.env = {**clean_environment(), **own}

    def write_clusters_file(self, table='endpoints = ["http://127.0.0.1:1"]'):
        """A file of its own, with a cluster that does not answer."""
        file = self.state / "clusters.toml"
        file.write_text(f"[clusters.prod]\n{table}\n")
        self.env["MEMBERFLOW_CLUSTERS"] = str(file)

    def command(self, *args, **env):
        return self.lab.command(*args, env={**self.env, **env})

    def run(self, *args, **env):
        return self.command(*args, **env).wait(120)

    def told(self):
        """What the process in the background says about itself. None where none runs."""
        if found := find(self.folder):
            found.connection.close()
            return found.info
        return None

    def processes(self):
        """The process in the background and its children: worker and Temporal."""
        pid = str(self.told()["pid"])
        listed = subprocess.run(["ps", "-o", "pid=,args=", "--ppid", pid], capture_output=True, text=True, check=True)
        children = dict(line.split(maxsplit=1) for line in listed.stdout.splitlines())
        names = {("temporal" if "proxy" in args else "worker"): int(child) for child, args in children.items()}
        return {"supervisor": int(pid), **names}

    def is_locked(self):
        """Whether one of its processes lives."""
        lock = self.folder / "up.lock"
        return lock.exists() and subprocess.run(["flock", "-n", lock, "true"], check=False).returncode != 0

    def throw_away(self):
        if running := find(self.folder):
            running.kill()
            running.connection.close()
        shutil.rmtree(self.state)
