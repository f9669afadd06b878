"""A voter that has restarted, and catches up over a slow link."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from support.harness.core import Cluster, LocalMember, eventually

#: With these flags, the voter needs a snapshot. Without them, it replays the log.
SNAPSHOT_FLAGS = ("--snapshot-count=10", "--snapshot-catchup-entries=10")


@contextmanager
def catching_up(cluster: Cluster, member: LocalMember, megabytes: int = 20) -> Iterator[None]:
    """Keep a follower catching up until the block exits. Then let it finish, and cut it off. This needs `hosts`."""
    member_id = cluster.id_of(member)
    member.kill()
    cluster.hosts.cut_both_ways(member.name, *(m.name for m in cluster.members if m is not member))
    cluster.fill(megabytes, size=20_000)
    cluster.hosts.wait_until_read()
    with cluster.hosts.throttled([m.peer_port for m in cluster.members], 150_000) as throttles:
        behind = cluster.progress()[member_id].match
        member.start()

        def has_begun() -> bool:
            progress = cluster.progress()[member_id]
            return progress.state == "StateSnapshot" if member.flags == SNAPSHOT_FLAGS else progress.match > behind

        eventually(has_begun, f"{member.name} to begin catching up", 60)
        yield
        for throttle in throttles:
            throttle.rate = 10**9
        member.wait_until_serving(60)
