"""Faults of a member's storage: a disk that hangs or is copied, and data that differs from the other members'."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryFile
from threading import Thread

import grpc

from memberflow.etcd.stubs import rpc_pb2
from memberflow.local import loopback
from memberflow.local.etcd_cluster import LocalMember
from support.harness.core import Cluster, eventually
from support.harness.etcd_tools import skip_unavailable
from support.harness.member import Member

_PTRACE_HINT = "Run `sudo sysctl kernel.yama.ptrace_scope=0`, or start a Docker container with `--cap-add SYS_PTRACE`."


def hung_disk(member: LocalMember, seconds: int = 600) -> AbstractContextManager[None]:
    """Hold each of the member's `fdatasync` calls for `seconds`, or until the block exits."""
    assert member.process
    return held_syscalls(member.process.pid, "fdatasync", seconds=seconds)


@contextmanager
def held_syscalls(pid: int, names: str, *options: str, seconds: int = 600) -> Iterator[None]:
    """Hold these system calls until the block exits. Skip the test if strace is missing or may not attach."""
    if not shutil.which("strace"):
        skip_unavailable("strace is not installed: apt-get install strace")
    command = [
        "strace",
        "-qqf",
        "-o/dev/null",
        f"-etrace={names}",
        f"-einject={names}:delay_enter={seconds}s",
        *options,
        f"-p{pid}",
    ]
    # Whether strace may attach depends on the target's user namespace, so only the real attempt can tell.
    with TemporaryFile("w+") as log, subprocess.Popen(command, stderr=log, env=os.environ | {"LC_ALL": "C"}) as tracer:

        def is_attached() -> bool:
            threads = Path(f"/proc/{pid}/task").glob("*/status")
            return all(f"TracerPid:\t{tracer.pid}\n" in thread.read_text() for thread in threads)

        try:
            eventually(lambda: tracer.poll() is not None or is_attached(), "strace to attach", 10, 0.02)
            if tracer.returncode is not None:
                log.seek(0)
                denied = re.search("Operation not permitted|Permission denied", errors := log.read())
                assert denied, f"strace failed: {errors}"
                skip_unavailable(f"strace may not attach to a process ({denied[0]}). {_PTRACE_HINT}")
            yield
        finally:
            tracer.kill()


def start_copy(original: Member, copy: LocalMember) -> None:
    """Start `copy` with --force-new-cluster on a snapshot of the disk of `original`, which keeps running."""
    copy.directory.mkdir(parents=True, exist_ok=True)
    original.freeze()
    try:
        subprocess.run(["cp", "-a", "--sparse=always", original.directory / "data", copy.directory], check=True)
    finally:
        original.thaw()
    copy.start({"ETCD_FORCE_NEW_CLUSTER": "true"})
    copy.wait_until_serving()


def diverge(cluster: Cluster, *odd: LocalMember, writes: int = 30) -> None:
    """
    Leave the `odd` members `writes` revisions behind the others at the same raft index, as a bad restore does.

    After the writes, each odd member is stopped, and the writes are hidden in its database by changing the last byte of
    their bucket's name. etcd then creates an empty bucket, and its consistent index keeps it from applying them again.
    """
    cluster.single_use = True
    with closing(cluster.client(cluster.leader())) as client:
        for number in range(writes):
            client.put(f"{number}", "value")
    for member in odd:
        with closing(cluster.client(member)) as client:
            request = rpc_pb2.RangeRequest(key=str(writes - 1).encode(), serializable=True)
            eventually(lambda c=client, r=request: c.kvstub.Range(r, timeout=5).count, "the last write")
        member.stop()
        database = member.directory / "data" / "member" / "snap" / "db"
        content, buckets = re.subn(rb"key(?=.{16,4096}?lease)", b"kez", database.read_bytes(), flags=re.DOTALL)
        assert buckets
        database.write_bytes(content)
        cluster.revive(member)


def make_leader(cluster: Cluster, member: LocalMember) -> None:
    """Transfer leadership to this voter."""
    request = rpc_pb2.MoveLeaderRequest(targetID=int(cluster.id_of(member), 16))
    with closing(cluster.client(cluster.leader())) as client:
        client.maintenancestub.MoveLeader(request, timeout=10)
    eventually(lambda: cluster.leader() is member, f"{member.name} to lead")


@contextmanager
def defragmenting(cluster: Cluster, member: LocalMember) -> Iterator[None]:
    """
    Keep a real defragmentation of the member's database running until the block exits.

    It is held at its last step, the rename of the new database file, so the member's WAL is not affected.
    """

    def defragment() -> None:
        with closing(cluster.client(member)) as client, suppress(grpc.RpcError):  # the member may be removed meanwhile
            client.maintenancestub.Defragment(rpc_pb2.DefragmentRequest(), timeout=600)

    database = member.directory / "data" / "member" / "snap" / "db"
    request = Thread(target=defragment, daemon=True)
    with held_syscalls(member.process.pid, "?rename,?renameat,?renameat2", f"-P{database}"):
        request.start()
        metrics = f"{member.client_url}/metrics"
        eventually(lambda: b"etcd_disk_defrag_inflight 1" in loopback.get(metrics, timeout=3), "the defragmentation")
        yield
    request.join(30)


@contextmanager
def applying_its_log(cluster: Cluster, member: LocalMember) -> Iterator[None]:
    """
    Restart a follower, and let it receive the whole log but not apply it until the block exits.

    It has missed a lease revocation, which etcd commits to the database at once, and that commit is held. The others
    are frozen until the hold is in place.
    """
    cluster.single_use = True
    member_id, others = cluster.id_of(member), [m for m in cluster.members if m is not member and m.process]
    _commit_bootstrap_entries(cluster, member)
    member.kill()
    with closing(cluster.client(cluster.leader())) as client:
        client.lease(60).revoke()
    with ExitStack() as hold:
        with ExitStack() as frozen:
            for other in others:
                other.freeze()
                frozen.callback(other.thaw)
            member.start()
            member.wait_for_peer_port()
            database = member.directory / "data" / "member" / "snap" / "db"
            hold.enter_context(held_syscalls(member.process.pid, "fdatasync", f"-P{database}"))

        def has_whole_log() -> bool:
            progress = cluster.progress()
            return progress[member_id].match == max(row.match for row in progress.values())

        eventually(has_whole_log, f"{member.name} to receive the log")
        yield
    member.wait_until_serving()


def _commit_bootstrap_entries(cluster: Cluster, member: LocalMember) -> None:
    """
    Wait until the member's database has the entries that follow a bootstrap: member attributes and the cluster version.

    etcd applies those under a lock that its raft loop needs as well (`RaftCluster.IsIDRemoved`). If one of them had to
    wait for a held commit, the member would stop acknowledging entries.
    """

    def has_cluster_version() -> bool:
        versions = json.loads(loopback.get(f"{member.client_url}/version", timeout=3))
        return versions["etcdcluster"].split(".")[:2] == versions["etcdserver"].split(".")[:2]

    eventually(has_cluster_version, f"{member.name} to learn the cluster version")
    with closing(cluster.client(member)) as client:
        client.lease(60).revoke()  # the member responds once it has applied and committed everything up to here
