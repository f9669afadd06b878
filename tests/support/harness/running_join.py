"""Runs `memberflow join` or `memberflow replace`, and starts the new member."""

from __future__ import annotations

from typing import TYPE_CHECKING

from memberflow.local.etcd_cluster import LocalMember
from support.env_files import read_env_file
from support.harness.command import CommandResult, eventually

if TYPE_CHECKING:
    from support.harness.relayed_cluster import Cluster


class Join:
    """A running `memberflow join --json` (or `replace`, if `old` is given) and its new member."""

    def __init__(self, cluster: Cluster, new: LocalMember, *args: str, old: str = "") -> None:
        self.cluster = cluster
        self.new = new
        self.env_file = new.directory.parent / f"{new.name}.env"
        cluster.harness.write_clusters_file()
        self.command = cluster.harness.command(
            *(("replace", cluster.name, old, new.name) if old else ("join", cluster.name, new.name)),
            *("--peer-url", new.peer_url, "--env-file", str(self.env_file), "--json"),
            *args,
        )

    def member_env(self, timeout: float = 60) -> dict[str, str]:
        """Wait until the learner has been added, and return its member env."""

        def added_or_ended() -> bool:
            return self.env_file.exists() or not self.command.is_running()

        eventually(added_or_ended, "the member env", timeout)
        assert self.env_file.exists(), f"the join ended before the learner was added: {self.command.wait()}"
        return read_env_file(self.env_file)

    def start_member(self) -> None:
        self.new.start(self.member_env())

    def wait_for_exit(self, timeout: float = 120) -> None:
        """Wait for the command to exit. Call `wait` for its result."""
        eventually(lambda: not self.command.is_running(), "the join to finish", timeout)

    def wait(self, timeout: float = 120) -> CommandResult:
        try:
            return self.command.wait(timeout)
        except AssertionError as error:
            process = self.new.process
            if process:
                error.add_note(f"the new member: exit code {process.exit_code()}, {process.last_lines()}")
            raise
