"""Runs every everyday command once, as an operator would, and checks each result against etcd's member list."""

from __future__ import annotations

import json
import tomllib
from collections import Counter
from pathlib import Path
from typing import Any
from uuid import uuid4

from support.checks.member_states import states_in
from support.harness.command import Command, CommandResult, eventually
from support.harness.core import Harness
from support.harness.ordinary_cluster import Addresses, Auth, OrdinaryCluster
from support.harness.worker_process import WorkerProcess

# The members have only just started.
ANY_UPTIME = ("--min-uptime", "0s")


def check_everyday_commands(harness: Harness, folder: Path, binary: Path, auth: Auth, addresses: Addresses) -> None:
    """Start a cluster and a worker, register the cluster with `setup`, and run the commands."""
    cluster = OrdinaryCluster(folder, binary, auth, addresses)
    operator = Operator(harness, cluster, folder)
    try:
        cluster.start()
        operator.set_up()
        operator.inspect()
        operator.join("m4")
        operator.remove("m1")
        operator.replace_dead_voter("m2", "m5")
        operator.refresh_endpoints()
        operator.apply_addition("m6")
        operator.retire("m3")
        operator.apply_replacement("m4", "m7")
        operator.list_changes()
        operator.inspect()
    finally:
        operator.stop_worker()
        cluster.stop()


class Operator:
    """Someone with a clusters file and a worker of their own."""

    def __init__(self, harness: Harness, cluster: OrdinaryCluster, folder: Path) -> None:
        self._harness = harness
        self._cluster = cluster
        self._folder = folder
        self._name = f"c-{uuid4().hex[:8]}"
        self._file = folder / "clusters.toml"
        self._settings = {"MEMBERFLOW_TASK_QUEUE": self._name, "MEMBERFLOW_CLUSTERS": str(self._file)}
        self._env = {**harness.env, **self._settings}
        self._worker: WorkerProcess | None = None
        #: The names of the members that the cluster should have.
        self._voters = ["m1", "m2", "m3"]

    def set_up(self) -> None:
        self._file.touch()
        self._restart_worker()
        result = self._run("setup", f"--endpoints={self._cluster.members['m1'].advertised}", *self._cluster.options)
        assert sorted(result.json["voters"]) == self._voters
        self._assert_endpoints_are_current()
        if self._cluster.has_password and not self._cluster.has_tls:
            # Otherwise the password could not be sent to a new member (docs/security.md).
            allow = f"[clusters.{self._name}.allow]\npeer_urls = {json.dumps(self._cluster.host_patterns)}\n"
            self._file.write_text(f"{self._file.read_text()}\n{allow}")

    def inspect(self) -> None:
        self._run("status", "--check", "--timeout", "30s", *ANY_UPTIME)
        assert sorted(states_in(self._run("status").json)) == self._voters
        assert self._run("ok-to-stop", self._voters[0], *ANY_UPTIME).json["ok"]
        doctor = self._harness.run("doctor", env=self._env)
        assert doctor.code == 0, doctor

    def join(self, name: str) -> None:
        """Run both the dry run and the change on a worker that has no connection and no token yet."""
        command = ("join", name, "--peer-url", self._cluster.new_member(name).peer_url)
        self._restart_worker()
        self._dry_run(*command)
        self._restart_worker()
        self._run(*command, "--until", "added")
        env = self._harness.run("env", self._name, name, "--env-file", str(self._env_file(name)), env=self._env)
        assert env.code == 0, env
        self._start(name)
        assert self._run("watch", name).json["outcome"] == "promoted"
        self._assert_member_list()

    def remove(self, name: str) -> None:
        self._dry_run("remove", name)
        assert self._run("remove", name).json["outcome"] == "removed"
        self._voters.remove(name)
        self._assert_member_list()

    def replace_dead_voter(self, old: str, name: str) -> None:
        self._cluster.members[old].kill()
        self._wait_until_down(old)
        command = ("replace", old, name, "--peer-url", self._cluster.new_member(name).peer_url)
        self._dry_run(*command)
        result = self._run_and_start(name, *command, "--env-file", str(self._env_file(name)))
        assert result.json["outcome"] == "replaced"
        self._voters.remove(old)
        self._assert_member_list()

    def refresh_endpoints(self) -> None:
        assert self._run("setup", "--refresh").json["refreshed"]
        self._assert_endpoints_are_current()

    def apply_addition(self, name: str) -> None:
        self._cluster.new_member(name)
        command = ("apply", "--from", self._write_list([*self._voters, name]))
        self._dry_run(*command)
        self._run_and_start(name, *command, "--env-dir", str(self._folder))
        self._assert_member_list()

    def retire(self, name: str) -> None:
        assert self._run("retire", name).json["retired"]
        self._voters.remove(name)
        self._assert_member_list()

    def apply_replacement(self, old: str, name: str) -> None:
        self._cluster.new_member(name)
        kept = [voter for voter in self._voters if voter != old]
        command = ("apply", "--from", self._write_list([*kept, name]), "--prune", "--yes")
        self._dry_run(*command)
        self._run_and_start(name, *command, "--env-dir", str(self._folder))
        self._voters.remove(old)
        self._assert_member_list()

    def list_changes(self) -> None:
        def finished_changes() -> list[dict[str, Any]]:
            changes = self._run("changes").json["changes"]
            is_settled = all(change["outcome"] != "running" for change in changes)
            return changes if is_settled else []

        changes = eventually(finished_changes, "Temporal's visibility to catch up")
        # Each apply is listed along with the change that it made.
        assert Counter(change["outcome"] for change in changes) == {
            "promoted": 2,
            "removed": 2,
            "replaced": 2,
            "applied": 2,
        }

    def stop_worker(self) -> None:
        if self._worker:
            self._worker.kill()

    def _restart_worker(self) -> None:
        if self._worker:
            self._worker.stop()
        self._worker = WorkerProcess(self._folder, self._harness.server.address, self._file, self._settings)
        self._worker.start()
        eventually(lambda: "worker started" in self._worker.log_text(), "the worker")

    def _command(self, command: str, *args: str) -> Command:
        return self._harness.command(command, self._name, *args, "--json", env=self._env)

    def _run(self, command: str, *args: str) -> CommandResult:
        result = self._command(command, *args).wait()
        assert result.code == 0, result
        return result

    def _dry_run(self, *command: str) -> None:
        self._run(*command, "--dry-run")
        self._assert_member_list()

    def _run_and_start(self, name: str, *command: str) -> CommandResult:
        """Run a command, and start the new member once the command has written its member env."""
        running = self._command(*command)
        eventually(lambda: self._env_file(name).exists() or not running.is_running(), f"the member env of {name}")
        assert self._env_file(name).exists(), running.wait()
        self._start(name)
        result = running.wait()
        assert result.code == 0, result
        return result

    def _start(self, name: str) -> None:
        assignments = self._env_file(name).read_text().splitlines()
        self._cluster.members[name].start(dict(assignment.split("=", 1) for assignment in assignments))
        self._voters.append(name)

    def _env_file(self, name: str) -> Path:
        return self._folder / f"{name}.env"

    def _write_list(self, names: list[str]) -> str:
        file = self._folder / "members.txt"
        file.write_text("".join(f"{name} {self._cluster.members[name].peer_url}\n" for name in names))
        return str(file)

    def _wait_until_down(self, name: str) -> None:
        def is_down() -> bool:
            result = self._command("status").wait()  # it fails during an election
            return result.code == 0 and states_in(result.json)[name] == "down"

        eventually(is_down, f"{name} to be down")

    def _assert_member_list(self) -> None:
        assert self._cluster.roles(through=self._voters[-1]) == dict.fromkeys(self._voters, "voter")

    def _assert_endpoints_are_current(self) -> None:
        endpoints = tomllib.loads(self._file.read_text())["clusters"][self._name]["endpoints"]
        assert sorted(endpoints) == sorted(self._cluster.members[name].advertised for name in self._voters)
