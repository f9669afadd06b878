"""A dedicated worker that a test may kill, serving a cluster name that no other worker knows."""

from __future__ import annotations

import json
from pathlib import Path

from memberflow.local.processes import free_port
from support.harness.core import Command, CommandResult, Harness, LocalMember, eventually
from support.harness.worker_process import WorkerProcess


class DedicatedWorker:
    """The only worker that polls `queue` and serves `cluster`, which is an alias for a healthy harness cluster."""

    def __init__(self, harness: Harness, folder: Path) -> None:
        self.harness = harness
        self.queue = f"dedicated-{free_port()}"
        self.cluster = f"c-{self.queue}"
        self.real = harness.cluster()
        self.env = {**harness.env, "MEMBERFLOW_TASK_QUEUE": self.queue}
        self.file = folder / "clusters.toml"
        self.write(self.cluster)
        #: The address at which the next worker connects to Temporal.
        self.address = harness.server.address
        self._folder = folder
        self._cluster_worker: WorkerProcess | None = None
        self.worker = self._worker()

    def write(self, *clusters: str, more: str = "") -> None:
        """Write a clusters file that lists the same endpoints under each of the given names."""
        endpoints = json.dumps(self.real.endpoints())
        self.file.write_text("".join(f"[clusters.{name}]\nendpoints = {endpoints}\n{more}\n" for name in clusters))

    def _worker(self, *args: str) -> WorkerProcess:
        env = {"MEMBERFLOW_TASK_QUEUE": self.queue}
        return WorkerProcess(self._folder, self.address, self.file, env, *args)

    def start(self) -> None:
        self.worker = self._worker()
        self.worker.start()
        eventually(lambda: "worker started" in self.worker.log_text(), "the worker to run")

    def serve(self, queue: str) -> None:
        """Start a second worker that polls only the given cluster task queue."""
        self._cluster_worker = self._worker("--serve", queue)
        self._cluster_worker.start()

    def kill(self) -> None:
        self.worker.kill()

    def stop(self) -> None:
        self.worker.stop()
        if self._cluster_worker:
            self._cluster_worker.stop()

    def command(self, *args: str) -> Command:
        return self.harness.command(*args, env=self.env)

    def run(self, *args: str) -> CommandResult:
        return self.command(*args).wait(90)

    def join_until_added(self) -> LocalMember:
        """Start a join, and return its new member, not yet started, once the learner has been added."""
        new = self.real.new_member()
        result = self.run("join", self.cluster, new.name, "--peer-url", new.peer_url, "--until", "added", "--json")
        assert result.code == 0, result
        assert result.json["outcome"] == "added", result
        return new
