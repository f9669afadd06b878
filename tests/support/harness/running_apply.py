"""Runs `memberflow apply`, and starts each new member when its member env is written."""

from __future__ import annotations

from pathlib import Path

from memberflow.local.etcd_cluster import LocalMember
from support.env_files import read_env_file
from support.harness.core import Cluster, Command, eventually


class Apply:
    """A running `memberflow apply` and its desired members."""

    def __init__(
        self,
        cluster: Cluster,
        folder: Path,
        members: list[LocalMember],
        *args: str,
        env: dict[str, str] | None = None,
    ) -> None:
        self._cluster, self._folder, self._args, self._env = cluster, folder, args, env
        self.members = members
        self.file = folder / "members"
        self.file.write_text("# desired members\n" + "".join(f"{m.name} {m.peer_url}  # a comment\n" for m in members))
        cluster.harness.write_clusters_file()
        self.command = self.start()

    @property
    def words(self) -> tuple[str, ...]:
        return ("apply", self._cluster.name, "--from", str(self.file), "--env-dir", str(self._folder))

    def start(self) -> Command:
        self.command = self._cluster.harness.command(*self.words, "--json", *self._args, env=self._env)
        return self.command

    def path(self, member: LocalMember) -> Path:
        return self._folder / f"{member.name}.env"

    def start_member(self, member: LocalMember) -> None:
        """Start a member as soon as its env file exists."""
        path = self.path(member)
        eventually(lambda: path.exists() or not self.command.is_running(), f"{path.name}")
        assert path.exists(), self.command.wait()
        member.start(read_env_file(path))

    def start_members(self) -> None:
        """Start all new members, in the order of the members file."""
        for member in self.members:
            if member.process is None:
                self.start_member(member)
