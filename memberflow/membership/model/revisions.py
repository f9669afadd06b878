"""
Divergence: which members are at different revisions after applying the same log, and which of them are in the minority.

Members with the same data reach the same revision at the same raft index. Revisions are compared, not content.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from itertools import combinations


def find_revision_conflicts(readings: Sequence[Mapping[str, int]]) -> tuple[tuple[str, str], ...]:
    """
    Return the pairs of member IDs in which the first member is provably at a lower revision than the second.

    Each reading maps member IDs to revisions, and was taken after its members had applied every entry that an earlier
    reading reflects. Revisions therefore never decrease, whichever member is read, and one decrease is proof.
    """
    conflicts = {
        (behind, ahead)
        for earlier, later in combinations(readings, 2)
        for ahead in earlier
        for behind in later
        if later[behind] < earlier[ahead] and behind != ahead
    }
    return tuple(sorted(conflicts))


def find_diverged(compared: Collection[str], conflicts: Collection[tuple[str, str]], majority: int) -> frozenset[str]:
    """
    Return those of the `compared` voters that disagree with a group of at least `majority` voters.

    If some voters disagree and there is no such group, or the conflicts leave open which voters form it, return all of
    them.
    """
    compared_ids = frozenset(compared)
    pairs = [set(pair) for pair in conflicts if compared_ids.issuperset(pair)]
    if not pairs:
        return frozenset()
    group = set()
    for voter in compared:
        agreeing = [other for other in compared if {voter, other} not in pairs]
        if len(agreeing) >= majority:
            group.add(voter)
    has_inner_conflict = any(pair <= group for pair in pairs)
    if len(group) < majority or has_inner_conflict:
        return compared_ids
    return compared_ids - group
