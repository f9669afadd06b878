"""Replaces the healthy leader of a new cluster, with memberflow or with etcdctl."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial

from memberflow.local.etcd_cluster import LocalMember, bootstrap, kill_all
from support.env_files import read_env_file
from support.harness.core import Cluster, Harness, eventually
from support.harness.etcd_tools import tool

# How often a procedure polls or retries, in seconds.
POLL_INTERVAL = 0.05


@dataclass
class Replacement:
    """A cluster that is ready for the replacement of `old`, its leader, with `new`. It has no relays."""

    cluster: Cluster
    old: LocalMember
    new: LocalMember
    followers: list[LocalMember]
    #: The member IDs of the three voters, by name.
    ids: dict[str, str]


@contextmanager
def prepare_replacement(harness: Harness, *extra_endpoints: str) -> Iterator[Replacement]:
    """
    Start three voters, and register them with the worker. On exit, assert that the leader has been replaced.

    The worker checks the cluster once beforehand, as it does for an operator's `setup` or `status`.
    """
    name = f"bench{next(harness.numbers)}"
    members = [LocalMember(f"etcd-{n}", harness.binary, harness.directory / name / str(n)) for n in (1, 2, 3, 4)]
    *voters, new = members
    try:
        bootstrap(voters, name)
        cluster = Cluster(harness, name, members, {}, connected_at=time.monotonic())
        endpoints = [*(m.client_url for m in voters), *extra_endpoints]
        harness.more_tables = f"[clusters.{name}]\nendpoints = {json.dumps(endpoints)}\n"
        harness.write_clusters_file()
        status = harness.run("status", name)
        assert status.code == 0, status
        harness.wait_until_stable(cluster)
        old, ids = cluster.leader(), {m.name: cluster.id_of(m) for m in voters}
        followers = [m for m in voters if m is not old]
        yield Replacement(cluster, old, new, followers, ids)
        assert cluster.roles() == {cluster.id_of(m): "voter" for m in (*followers, new)}
    finally:
        kill_all(members)
        shutil.rmtree(harness.directory / name)


def replace_with_memberflow(replacement: Replacement, *, interpreter: bool = True) -> None:
    """Run `memberflow replace`. Without `interpreter`, the time that the CLI takes to start is left out."""
    cluster, new = replacement.cluster, replacement.new
    env_file = new.directory.with_suffix(".env")
    command = cluster.harness.command(
        *("replace", cluster.name, replacement.old.name, new.name),
        *("--peer-url", new.peer_url, "--env-file", str(env_file)),
        interpreter=interpreter,
    )
    eventually(lambda: env_file.exists() or not command.is_running(), "the member env", pause=POLL_INTERVAL)
    assert env_file.exists(), command.wait()
    new.start(read_env_file(env_file))
    result = command.wait()
    assert result.code == 0, result


def replace_with_etcdctl(replacement: Replacement, *, move_leader: bool = False) -> None:
    """
    Remove, add and start, as etcd's guide to runtime reconfiguration does, and wait until the new member is healthy.

    This is a careful operator who takes no time to type. The membership requests go to the members that stay, because
    the old one may stop before it responds. The add waits until they are healthy, because it would be lost in an
    election, and it is retried for as long as etcd refuses it.
    """
    old, new, followers = replacement.old, replacement.new, replacement.followers

    def until_success(members: list[LocalMember], *args: str) -> str:
        return eventually(partial(_etcdctl, members, *args), f"etcdctl {' '.join(args)}", pause=POLL_INTERVAL).stdout

    if move_leader:
        until_success([old], "move-leader", replacement.ids[followers[0].name])
    # This can time out although it takes effect. `prepare_replacement` checks the result.
    _etcdctl(followers, "member", "remove", replacement.ids[old.name])
    until_success(followers, "endpoint", "health")
    added = until_success(followers, "member", "add", new.name, f"--peer-urls={new.peer_url}")
    new.start(dict(re.findall(r'^(ETCD_\w+)="(.*)"$', added, re.MULTILINE)))
    new.wait_until_serving()  # otherwise, etcdctl would wait for a second before it connects again
    until_success([new], "endpoint", "health")


def _etcdctl(members: list[LocalMember], *args: str) -> subprocess.CompletedProcess[str] | None:
    """Run etcdctl with the endpoints of these members. Return None if it fails."""
    command = [tool("etcdctl"), f"--endpoints={','.join(m.client_url for m in members)}", *args]
    completed = subprocess.run(command, capture_output=True, text=True, check=False)
    return completed if completed.returncode == 0 else None
