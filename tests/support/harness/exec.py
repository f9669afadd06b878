"""Starts the harness's members through `memberflow exec`."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Sequence

from memberflow.local.processes import ChildProcess
from support.harness.core import Cluster, LocalMember, eventually


def boot(cluster: Cluster, member: LocalMember, *flags: str, options: Sequence[str] = (), **env: str) -> ChildProcess:
    """Start the member, and return its process. `flags` are for etcd, and `options` for `exec`."""
    cluster.harness.write_clusters_file()
    member.directory.mkdir(parents=True, exist_ok=True)
    identity = ("--name", member.name, f"--initial-advertise-peer-urls={member.peer_url}")
    argv = [sys.executable, "-m", "memberflow", "exec", cluster.name, *options, "--", *member.command, *identity]
    env = {**cluster.harness.env, "TEMPORAL_GRPC_META_KEY": "secret", "ETCD_INITIAL_CLUSTER_STATE": "new", **env}
    (member.directory / "exec.log").unlink(missing_ok=True)
    member.process = ChildProcess([*argv, *flags], member.directory / "exec.log", env)
    return member.process


def logs(process: ChildProcess, text: str) -> None:
    eventually(lambda: text in process.log.read_text() or process.exit_code() is not None, text, 120)
    assert text in process.log.read_text(), process.last_lines()


def lose_disk(member: LocalMember) -> None:
    member.kill()
    shutil.rmtree(member.directory / "data")


def votes(cluster: Cluster, member: LocalMember) -> None:
    """Wait until the member has joined, and its change has ended."""
    logs(member.process, "as learner")
    eventually(lambda: cluster.roles()[cluster.id_of(member)] == "voter", "the promotion", 120)
    eventually(lambda: not cluster.harness.executions.running(cluster.name), "the change to end")
