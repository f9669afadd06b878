"""
Detects zombie members: removed members that etcd lists again, although raft does not know them.

etcd before 3.5.26 keeps removed members in its database, and etcd 3.6 lists them again (etcd#20967). A member that is
removed between MemberList and `/debug/vars` looks the same, so it takes two consecutive status checks to confirm one.
"""

from __future__ import annotations

from collections.abc import Collection

from memberflow.etcd.evidence.status_check import CheckResult


def find_suspects(result: CheckResult, raft_ids: Collection[str]) -> frozenset[str]:
    """Return the IDs of the listed members that raft does not know. `raft_ids` are from the leader's `/debug/vars`."""
    if result.leader not in raft_ids:
        return frozenset()
    # A list from a voter that raft does not know is that of another cluster with the same ID, and has no zombies.
    return result.listed_ids(by=raft_ids).difference(raft_ids)


class Zombies:
    """
    The confirmed zombies of one cluster. Their client URLs are unresponsive, or now belong to other members.

    They are remembered because `/debug/vars` may be unavailable next time, and member IDs are never reused.
    Thread-safe without a lock: the set is replaced, never modified, and the last status check to finish wins.
    """

    def __init__(self) -> None:
        self.ids: frozenset[str] = frozenset()

    def update(self, result: CheckResult, raft_ids: Collection[str], confirmed_ids: Collection[str]) -> None:
        """Add `confirmed_ids`, and forget the members that are no longer listed, or that raft knows after all."""
        still_listed = self.ids & result.listed_ids()
        self.ids = still_listed.union(confirmed_ids).difference(raft_ids)
