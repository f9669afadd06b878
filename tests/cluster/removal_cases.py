"""Runs a removal under a fault and a write load, and checks the result."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from memberflow.local.etcd_cluster import LocalMember
from support.checks.postconditions import within
from support.checks.write_load import WriteLoad
from support.faults.join_faults import Prepare, no_fault
from support.harness.core import Cluster, Harness, assert_exits_cleanly, follower
from support.policies import LOOSE

ONCE, ONCE_OR_TWICE = (1, 1), (1, 2)


@dataclass(frozen=True)
class RemovalCase:
    """A removal that must succeed despite a fault. `removes` and `moves` are (min, max) counts of etcd requests."""

    description: str
    prepare: Prepare = no_fault
    target: Callable[[Cluster], LocalMember] = follower
    size: int = 3
    policy: dict[str, Any] = field(default_factory=lambda: LOOSE)
    removes: tuple[int, int] = ONCE
    moves: tuple[int, int] = (0, 0)
    first_request_fails: bool = False  # the first MemberRemove must not succeed


def run_removal_case(harness: Harness, case: RemovalCase) -> None:
    """Remove a member, and check that it is gone and exited cleanly, writes continued, and a re-run is a no-op."""
    cluster = harness.cluster(case.size, fresh=True)
    cluster.policy = case.policy
    target = case.target(cluster)
    was_alive = target.process and target.process.exit_code() is None
    target_id, before = cluster.id_of(target), cluster.roles()
    case.prepare(cluster, target)
    with WriteLoad(cluster) as puts:
        result = cluster.remove(target.name).wait()
    assert result.code == 0, result
    assert result.json["outcome"] == "removed", result
    assert result.json["member_id"] == target_id, result
    after = cluster.roles()
    assert after == {i: role for i, role in before.items() if i != target_id}
    assert not cluster.unused_faults()
    removes, moves = cluster.sent("MemberRemove"), cluster.sent("MoveLeader")
    assert within(len(removes), case.removes), removes
    assert within(len(moves), case.moves), moves
    codes = [request.code for request in removes]
    assert codes.count("OK") <= 1, codes
    assert not case.first_request_fails or codes[0] != "OK", codes
    puts.check()
    if was_alive:
        assert_exits_cleanly(target)
    rerun = cluster.remove(target.name).wait()
    assert rerun.code == 0, rerun
    assert rerun.json["outcome"] == "already-removed", rerun
    assert after == cluster.roles()
    assert codes == [request.code for request in cluster.sent("MemberRemove")]
