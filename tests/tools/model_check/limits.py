"""The accepted limits of the guarantees. docs/design.md lists each one by its name."""

from __future__ import annotations

from collections.abc import Callable

from memberflow.membership.model.status import ClusterStatus
from tools.model_check.observation import Evidence
from tools.model_check.oracle import BLOCKED, in_condition
from tools.model_check.worlds import ZOMBIE, Condition, Flaw, Loss, World


def _unseen(world: World, evidence: Evidence, *conditions: Condition) -> bool:
    """Return whether a member in one of these conditions is out of the worker's reach, or a response of it was lost."""
    return any(world.conditions[m] in conditions for m in world.having(Loss.HIDDEN) | evidence.missed)


def silent_member(world: World, evidence: Evidence, _: int) -> bool:
    """A running member that neither the worker nor the leader hears from looks dead."""
    unseen = world.having(Loss.HIDDEN) | evidence.missed
    return _unseen(world, evidence, Condition.HUNG_DISK) or any(
        world.are_partitioned(member, evidence.leader)
        and (member in unseen or world.conditions[member] not in (Condition.HEALTHY, Condition.CUT_OFF))
        for member in world.members
    )


def unreachable_voter(world: World, evidence: Evidence, _: int) -> bool:
    """A voter that the worker cannot reach counts if it acknowledges entries, and its data is not compared."""
    healthy = set(in_condition(world, world.voters, Condition.HEALTHY))
    is_good_data_unseen = bool(healthy) and healthy <= world.having(Loss.HIDDEN) | evidence.missed
    hides_divergence = is_good_data_unseen and bool(world.having(Condition.DIVERGED))
    return hides_divergence or _unseen(world, evidence, Condition.DIVERGED, *BLOCKED)


def missed_read(world: World, evidence: Evidence, _: int) -> bool:
    """A voter that misses one read of the health check counts as stalled."""
    status = evidence.result
    stalled = status.health.stalled if isinstance(status, ClusterStatus) and status.health else ()
    return any(str(member) in stalled for member in evidence.missed)


def assumed_connection(world: World, evidence: Evidence, _: int) -> bool:
    """A peer connection is assumed to work unless the `/metrics` of both ends show otherwise."""
    broken = world.having(Flaw.PARTITION) | world.having(Flaw.UNDIALABLE)
    return bool(broken) and (world.lacks(Loss.METRICS) or bool(broken & (world.having(Loss.HIDDEN) | evidence.missed)))


def forced_zombie(world: World, evidence: Evidence, forced_member: int) -> bool:
    """Without `/debug/vars`, --force takes the operator's word that a member is not a zombie."""
    return forced_member == ZOMBIE and isinstance(evidence.result, ClusterStatus) and not evidence.result.progress


#: Each takes the world, the evidence, and the member that is removed with --force (0 if there is none).
LIMITS: dict[str, Callable[[World, Evidence, int], bool]] = {
    "Silent member": silent_member,
    "Unreachable voter": unreachable_voter,
    "Missed read": missed_read,
    "Assumed connection": assumed_connection,
    "Forced zombie": forced_zombie,
}
