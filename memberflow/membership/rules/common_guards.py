"""The guards that several requests share. `guards.py` shows where each of them applies."""

from __future__ import annotations

from dataclasses import replace

from memberflow.membership.diagnosis.peers import describe_disconnected_peers
from memberflow.membership.diagnosis.stop_advice import hint_for_stalled_voter
from memberflow.membership.diagnosis.wording import (
    describe_blocked_database,
    describe_unhealthy_voters,
    hint_for_endpoints,
    hint_for_forcing,
    hint_for_unreachable_voters,
    replace_command,
    unhealthy_voters_code,
)
from memberflow.membership.model.failure_tolerance import has_quorum
from memberflow.membership.model.status import (
    CONNECTED_STATES,
    ClusterStatus,
    State,
)
from memberflow.membership.model.verdicts import Evidence, Refuse, StepContext, Wait
from memberflow.membership.model.versions import parse_version
from memberflow.membership.names import try_parse_url
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.commands import format_command
from memberflow.membership.reasons.failures import Failure


def wait_for_leader(status: ClusterStatus, _: object = None) -> Wait | None:
    """Wait for a leader. During an election, the state of every voter is unknown."""
    return None if status.leader else Wait("the cluster has no leader", code=Code.NO_LEADER)


def wait_if_unstable(status: ClusterStatus, _: object = None) -> Wait | None:
    """Wait until the cluster has a responsive leader and its voters agree on the member list."""
    if not status.leader:
        return wait_for_leader(status)
    if status.leader in status.blocked:
        return Wait(_describe_blocked_leader(status), _hint_for_stalled_leader(status), code=Code.LEADER_UNRESPONSIVE)
    if status.leader not in status.statuses:
        cause = status.unresponsive_reason(status.leader)
        message = f"the leader {status.leader} does not respond to this worker ({cause})"
        if leader := status.member(status.leader):
            message += f". If it is running, {hint_for_endpoints(leader.name)}"
        return Wait(message, code=Code.LEADER_UNRESPONSIVE)
    if status.list_conflicts:
        message = f"the voters disagree about the member list ({'; '.join(status.list_conflicts)})"
        return Wait(message, code=Code.MEMBER_LISTS_DIFFER)
    return None


def wait_for_leaders_member_list(status: ClusterStatus, _: object) -> Wait | None:
    """
    Wait until the leader itself serves a linearizable member list.

    The request is sent to the leader, so it must be justified by the leader's own list, not by another server's.
    """
    if status.leader in status.readers:
        return None
    message = (
        f"the leader {status.leader} does not serve its member list, and may be stalled. If it does not recover, "
        "move leadership with `etcdctl move-leader ID`"
    )
    return Wait(message, _hint_for_stalled_leader(status), code=Code.LEADER_UNRESPONSIVE)


def _hint_for_stalled_leader(status: ClusterStatus) -> str:
    leader = status.member(status.leader)
    return hint_for_stalled_voter(status, leader) if leader else ""


def _describe_blocked_leader(status: ClusterStatus) -> str:
    """
    Describe why the leader's database is blocked, and how the operator can get another leader elected.

    This suggests curl, because `etcdctl move-leader` first calls Status on the leader, which would block too.
    """
    leader = status.member(status.leader)
    message = (
        f"the leader {leader.label if leader else status.leader} is stalled "
        f"({describe_blocked_database(status, status.leader)}). It still sends heartbeats, so no other voter takes over"
    )
    url = next(filter(try_parse_url, status.endpoints_of(status.leader)), None)
    healthy = [m for m in status.live_voters if m.id in status.statuses]
    if url and healthy:
        body = f'{{"targetID":"{int(healthy[0].id, 16)}"}}'
        command = f"curl {url}/v3/maintenance/transfer-leadership -d '{body}'"
        message += f". If it does not recover, move leadership with `{command}`"
    return message


def wait_for_applying_quorum(status: ClusterStatus, context: StepContext) -> Wait | None:
    """
    Wait while the quorum depends on a voter that may not be applying entries, as during a defragmentation.

    Such a voter acknowledges entries until it reaches a membership change, and then blocks. All writes would stop.
    A diverged voter does apply entries, and must not hold up a rollback.
    """
    if not has_quorum(status, (*status.live_voters, *status.voters_in(State.DIVERGED))):
        wait = wait_for_voters(status, "stop all writes")
        remedy = hint_for_unreachable_voters(status, status.voters_out_of_reach)
        if not remedy:
            return wait
        return replace(wait, message=f"{wait.message}; {remedy}{_hint_for_forced_command(status, context)}")
    # The remaining voters appear to be a quorum. If any voter may block, that quorum has to work without it, so run the
    # health check to confirm that the remaining voters do apply entries.
    may_block = status.blocked or status.acknowledged or status.voters_in(State.UNKNOWN)
    return gather_health(status, context) if may_block else None


def _hint_for_forced_command(status: ClusterStatus, context: StepContext) -> str:
    """Suggest the whole command with --force, because the change may belong to an apply, which lacks that option."""
    if context.old_member_id is None:  # a join has no --force
        return ""
    if context.peer_urls:
        command = replace_command(
            context.cluster, context.old_member_id, context.name, context.peer_urls, only_if_down=context.only_if_down
        )
    else:
        command = format_command("remove", context.cluster, context.old_member_id)
    return hint_for_forcing(status, f"cancel the change if it has started, and run `{command} --force`")


def wait_for_voters(status: ClusterStatus, consequence: str) -> Wait:
    """Return a wait that names the unhealthy voters, and the missing connections between the others."""
    causes = "; ".join(filter(None, (describe_unhealthy_voters(status), *describe_disconnected_peers(status))))
    if status.live_voters == status.voters:
        code = Code.PEERS_DISCONNECTED
    elif status.blocked:
        code = Code.MEMBER_STALLED
    else:
        code = unhealthy_voters_code(status)
    return Wait(f"changing the membership now could {consequence}, because {causes}", code=code)


def wait_if_leader_cannot_dial(status: ClusterStatus, required: int, request: str) -> Wait | None:
    """
    Wait unless the leader has dialed `required` voters, itself included.

    `request` is a verb phrase for the message, such as "remove a voter".

    etcd's strict reconfiguration check counts only the leader's own connections, although raft works over those that
    the followers have dialed (`mayAddMember` and `mayRemoveMember` in server/etcdserver/server.go).
    """
    dialed = [m for m in status.voters_in(*CONNECTED_STATES) if not status.cannot_dial(status.leader, m.id)]
    if len(dialed) >= required:
        return None
    message = f"etcd will not {request} while {'; '.join(describe_disconnected_peers(status))}"
    return Wait(message, code=Code.PEERS_DISCONNECTED, stuck=True)


def gather_connectivity(status: ClusterStatus, _: object) -> Wait | None:
    """Read the peer connections from the members' `/metrics`."""
    return None if status.connectivity else wait_for_evidence("connectivity")


def gather_health(status: ClusterStatus, _: object) -> Wait | None:
    """Run the health check, which finds stalled and diverged members."""
    return None if status.health else wait_for_evidence("health")


def wait_for_evidence(evidence: Evidence) -> Wait:
    return Wait(f"the {evidence} has not been checked", code=Code.CHECKING_STATUS, needs=evidence)


def refuse_unsupported_version(status: ClusterStatus, _: object = None) -> Refuse | None:
    """Refuse a cluster with a member older than etcd 3.5. This applies to every operation."""
    for member_status in status.statuses.values():
        if parse_version(member_status.version) < (3, 5):
            return Refuse(
                f"member {member_status.member_id} runs etcd {member_status.version}, but 3.5 or later is required",
                "upgrade etcd (3.4 is end of life and does not support linearizable member lists)",
                Failure.UNSUPPORTED_VERSION,
            )
    return None
