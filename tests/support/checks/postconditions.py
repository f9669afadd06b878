"""Postconditions of changes, checked against member IDs, recorded requests and etcd's own metrics."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import groupby, pairwise

from memberflow.local.etcd_cluster import LocalMember, promotion_counts
from support.harness.core import Cluster
from support.harness.relay import RecordedRequest


class Baseline:
    """A snapshot of a cluster's members and promotion counters, to compare against after a change."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.roles = cluster.roles()
        self._initial_promotes = self._promotes()

    def assert_joined(self, *new: LocalMember, gone: str = "") -> None:
        """
        Assert that the new members are voters, and that all others except the ID `gone` are unchanged.

        etcd's metrics must show one promotion per new member and no failed promotion. The counters of a leader that has
        died are lost.
        """
        cluster = self._cluster
        ids = {cluster.id_of(member) for member in new}
        assert not ids & set(self.roles)
        kept = {member_id: role for member_id, role in self.roles.items() if member_id != gone}
        assert {**kept, **dict.fromkeys(ids, "voter")} == cluster.roles()
        assert self.promoted() == (len(new), 0)

    def assert_unchanged(self) -> None:
        """Assert that member IDs and roles are unchanged, and that no promotion was attempted."""
        assert self.roles == self._cluster.roles()
        assert self.promoted() == (0, 0)

    def promoted(self) -> tuple[int, int]:
        """Return the numbers of successful and failed promotions since the snapshot, from etcd's metrics."""
        successes, failures = self._promotes()
        return successes - self._initial_promotes[0], failures - self._initial_promotes[1]

    def _promotes(self) -> tuple[int, int]:
        return promotion_counts(m.client_url for m in self._cluster.members if m.process is not None)


def no_overlap(requests: Iterable[RecordedRequest]) -> bool:
    """
    Return whether the requests belong to changes that ran strictly one after another.

    No request may start before the previous one has ended, and requests for different members may not interleave. A
    MemberAdd is identified by its peer URLs until a response reveals the member ID.
    """
    ordered = sorted(requests, key=lambda request: request.at)
    ids = {request.subject: request.member_id for request in ordered if request.member_id}
    members = [member for member, _ in groupby(ids.get(request.subject, request.subject) for request in ordered)]
    sequential = all(earlier.ended is not None and earlier.ended <= later.at for earlier, later in pairwise(ordered))
    return sequential and len(set(members)) == len(members)


def within(count: int, expected: int | tuple[int, int]) -> bool:
    """Return whether `count` is the expected number, or in the expected range, which includes both ends."""
    minimum, maximum = expected if isinstance(expected, tuple) else (expected, expected)
    return minimum <= count <= maximum
