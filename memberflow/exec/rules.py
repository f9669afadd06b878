"""
The decision of `memberflow exec`: how a member starts, given its disk, the cluster and its own open change.

No rule bootstraps a cluster without the marker, or removes a member that may be running. In doubt, they wait.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import timedelta
from enum import Enum, auto

from memberflow.exec.disk import Identity
from memberflow.exec.observation import Observation, OpenChange
from memberflow.membership.config.duration import format_duration
from memberflow.membership.config.policy import MIN_DOWNTIME
from memberflow.membership.diagnosis.wording import describe_failure, replace_command
from memberflow.membership.model.status import (
    FAILED_STATES,
    ClusterStatus,
    Member,
    RaftState,
    State,
    foreign_learners,
    has_never_started,
)
from memberflow.membership.model.verdicts import Wait
from memberflow.membership.names import is_same_host, is_valid_name
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.commands import format_command
from memberflow.membership.reasons.documentation import Section
from memberflow.membership.reasons.failures import TIMEOUTS, Failure
from memberflow.membership.reasons.reason import Reason
from memberflow.membership.rules.common_guards import wait_if_unstable
from memberflow.membership.rules.old_member import resolve_member
from memberflow.membership.steps import ROLLBACK
from memberflow.payloads.outcomes import SUCCESSES, Outcome

# A change that ends without this member having started is submitted again after a delay in seconds, which doubles.
_MIN_RETRY_DELAY = 2
_MAX_RETRY_DELAY = 300
# etcd preallocates its current WAL segment and the next one (SegmentSizeBytes in server/storage/wal/wal.go).
_WAL_BYTES = 2 * 64_000_000


class Action(Enum):
    """What `exec` does next, unless it waits or replaces a member."""

    #: Start etcd with its data.
    RESTART = auto()
    #: The same, but first cancel the change that presumes that this machine has no data.
    WITHDRAW_AND_RESTART = auto()
    #: Start etcd with the state `new`.
    BOOTSTRAP = auto()
    #: Claim the open change's learner for this machine. The first claim wins.
    CLAIM = auto()
    #: Start etcd with the member env.
    START = auto()
    #: Submit a join.
    JOIN = auto()
    #: Cancel the open change, in order to submit the same request again.
    RETRY = auto()
    #: Cancel the open change, because it is no longer the right one, and then decide again.
    WITHDRAW = auto()


@dataclass(frozen=True)
class Replace:
    """Submit a replacement of this member, by ID and with `only_if_down`. No other decision removes a voter."""

    member_id: str


def decide(observed: Observation) -> Action | Replace | Wait:
    """Decide how the member starts. The first rule that matches wins."""
    disk = observed.disk
    status = observed.status
    if disk.has_data:
        return Action.WITHDRAW_AND_RESTART if _change_presumes_no_data(observed) else Action.RESTART
    if disk.is_empty and disk.has_marker and not observed.is_joining:
        return Action.BOOTSTRAP
    if not isinstance(status, ClusterStatus):
        return _wait_without_status(observed, status)
    if wait := _wait_if_other_cluster(observed, status) or wait_if_unstable(status) or _wait_if_ambiguous(observed):
        return wait
    if observed.change and observed.change.is_stopping:
        return Wait("the change that adds this machine is stopping", code=Code.AWAITING_OTHER_CHANGE)
    decision = _decide_as_member(observed, status) if observed.members else _decide_as_new_machine(observed, status)
    return _wait_before_acting(observed, status, decision) or decision


def failing_voters(observed: Observation) -> dict[str, Reason]:
    """Return a warning, by member ID, for each other voter that has failed in a way that `exec` cannot repair."""
    status = observed.status
    if not isinstance(status, ClusterStatus):
        return {}
    warnings = {}
    other_voters = [voter for voter in status.voters if voter not in observed.members]
    for voter in other_voters:
        state = status.state(voter)
        if observed.is_flapping(voter):
            problem = "may be in a crash loop: its downtime keeps starting again"
        elif state is State.CUT_OFF:
            problem = "has failed: it is cut off from the leader"
        elif state in FAILED_STATES and state is not State.DOWN:
            problem = f"has failed: it is {describe_failure(status, voter)}"
        else:
            continue
        is_named = is_valid_name(voter.name) and resolve_member(status.members, voter.name) == voter
        name = voter.name if is_named else voter.id
        warnings[voter.id] = Reason(
            f"{voter.label} {problem}. It may hold up this machine, which never replaces a voter that is still running",
            f"repair it, or if its machine is going away, run `{format_command('retire', observed.cluster, name)}`",
        )
    return warnings


def is_rolled_back_learner(data: Identity, outcome: Outcome) -> bool:
    """
    Return whether the outcome says that this data belongs to a learner that its own change removed after a timeout.

    After any other failure, a new attempt would fail in the same way, or overrule a person.
    """
    is_same_member = outcome.cluster_id == data.cluster_id and outcome.member_id == data.member_id
    was_removed = ROLLBACK.name in outcome.attempts and Code.TOO_LATE_TO_ROLL_BACK not in outcome.warning_codes
    return is_same_member and was_removed and outcome.failure in TIMEOUTS


# ---- A machine whose peer URL is not in the member list ----


def _decide_as_new_machine(observed: Observation, status: ClusterStatus) -> Action | Replace | Wait:
    change = observed.change
    decision = _join_or_replace(observed, status)
    if change is None:
        return decision
    may_withdraw = observed.owns(change.request) and not change.member_id
    if may_withdraw and _is_outdated(observed, status, change, decision):
        return Action.WITHDRAW
    wait = _follow(change)
    down = status.voters_in(State.DOWN)
    if not down or wait.code != Code.VOTER_DOWN:
        return wait
    hint = f"if {down[0].label} is gone for good, run `{_replace_command(observed, down[0])}`"
    if not observed.policy.replace_dead_after:
        hint += ". To replace dead voters automatically, set replace_dead_after in the cluster's policy"
    return replace(wait, hint=hint)


def _join_or_replace(observed: Observation, status: ClusterStatus) -> Action | Replace | Wait:
    """With `replace_dead_after`, never join beside a voter that may be dead: nothing would remove it afterwards."""
    period = observed.policy.replace_dead_after
    if not period:
        return Action.JOIN
    down = status.voters_in(State.DOWN)
    unknown = status.voters_in(State.UNKNOWN)
    flapping = [m for m in status.voters if observed.is_flapping(m)]
    if not (down or unknown or flapping):
        return Action.JOIN
    # If a voter has this machine's name, this machine replaces no other.
    namesakes = [m for m in status.voters if m.name == observed.name]
    candidates = sorted(namesakes or status.voters, key=lambda m: int(m.id, 16))
    if dead := [m for m in candidates if _is_dead(observed, status, m)]:
        return Replace(dead[0].id)
    return _wait_for_candidates(observed, status, candidates, period)


def _wait_for_candidates(
    observed: Observation, status: ClusterStatus, candidates: list[Member], period: timedelta
) -> Wait:
    """Say why this machine neither joins nor replaces one of these voters. `period` is `replace_dead_after`."""
    if flapping := [m for m in candidates if observed.is_flapping(m)]:
        # A join would be withdrawn again at the voter's next crash.
        message = (
            f"{flapping[0].label} has gone down more than once; this machine replaces it if it stays down for "
            f"replace_dead_after ({format_duration(period)}), and joins if it stays up for that long"
        )
        return Wait(message, code=Code.REPLACEMENT_PENDING)
    if down := [m for m in candidates if status.state(m) is State.DOWN]:
        voter = max(down, key=observed.down_for)
        message = (
            f"{voter.label} is down; this machine replaces it if it stays down for replace_dead_after "
            f"({format_duration(period)}), and joins otherwise"
        )
        return Wait(message, code=Code.REPLACEMENT_PENDING)
    if unknown := [m for m in candidates if status.state(m) is State.UNKNOWN]:
        message = f"the state of {unknown[0].label} is unknown, so this machine neither replaces it nor joins"
        hint = "if this persists, check that the worker can read the leader's `/debug/vars` and `/metrics`"
        return Wait(message, hint, code=Code.OLD_MEMBER_STATE_UNKNOWN)
    message = f"{candidates[0].label} is running with this machine's name"
    return Wait(message, "give this machine its own --name", code=Code.POSSIBLE_CLONE)


def _is_dead(observed: Observation, status: ClusterStatus, voter: Member) -> bool:
    period = observed.policy.replace_dead_after
    if not period:
        return False
    return status.state(voter) is State.DOWN and observed.down_for(voter) >= period.total_seconds()


def _is_outdated(
    observed: Observation, status: ClusterStatus, change: OpenChange, decision: Action | Replace | Wait
) -> bool:
    """Return whether a join would now add a member beside a dead voter, or a replacement's old member is not dead."""
    if old := status.member(change.presumed_down):
        return not _is_dead(observed, status, old)
    is_join = not change.presumed_down
    return is_join and decision is not Action.JOIN and bool(status.voters_in(State.DOWN))


# ---- A machine whose peer URL is in the member list ----


def _decide_as_member(observed: Observation, status: ClusterStatus) -> Action | Replace | Wait:
    change = observed.change
    [member] = observed.members
    is_ours = change is not None and change.member_id == member.id
    if (member.is_learner or is_ours) and has_never_started(status, member):
        if status.raft_state(member.id) == RaftState.SNAPSHOT:
            message = f"the leader is sending a snapshot to {member.label}, which may be running on another machine"
            return Wait(message, code=Code.POSSIBLE_CLONE)
        if change and is_ours:
            return _start_if_claimed(observed, change, member)
        return _decide_as_new_machine(observed, status)
    if wait := _wait_if_clone(observed, status, member):
        return Action.WITHDRAW if _is_replacement_mistaken(observed, status, member, wait) else wait
    if is_ours and member.is_learner:
        return Action.RETRY
    return _follow(change) if change else Replace(member.id)


def _is_replacement_mistaken(observed: Observation, status: ClusterStatus, member: Member, wait: Wait) -> bool:
    """Return whether the open change replaces this member as lost, although it is back or may not be replaced."""
    change = observed.change
    if not change or change.presumed_down != member.id:
        return False
    is_back = observed.sightings.has_responded and status.is_running(member)
    is_no_longer_allowed = observed.owns(change.request) and wait.code == Code.IDENTITY_UNCLEAR
    return is_back or is_no_longer_allowed


def _start_if_claimed(observed: Observation, change: OpenChange, member: Member) -> Action | Wait:
    """Let only one machine start as the learner. Two would share a log position at the leader, and one would panic."""
    if not change.claimed_by:
        return Action.CLAIM
    if change.claimed_by == observed.claimant:
        return Action.START
    message = f"another machine with the same name and peer URL is starting as learner {member.id}"
    hint = (
        "if this machine is a clone, give it its own --name and peer URL. If it has only rebooted or lost its volume, "
        "it joins once that change has reached start_timeout"
    )
    return Wait(message, hint, code=Code.POSSIBLE_CLONE)


def _wait_if_clone(observed: Observation, status: ClusterStatus, member: Member) -> Wait | None:
    """Wait while the member that has this peer URL may be running on another machine, or may only be restarting."""
    sightings = observed.sightings
    timeout = observed.policy.start_timeout
    hint = "if this machine is a clone, give it its own --name and peer URL. Otherwise, check --data-dir and its mount"
    if status.is_running(member):
        message = f"this machine has no data, but {member.label} is running with the same peer URL"
        return Wait(message, hint, code=Code.POSSIBLE_CLONE)
    command = _replace_command(observed, member)
    if status.state(member) is not State.DOWN:
        message = f"{member.label} has this peer URL and does not respond, but the leader does not report it as down"
        hint = f"if this persists and you are sure that its data is lost, run `{command} --force`"
        return Wait(message, hint, code=Code.OLD_MEMBER_STATE_UNKNOWN)
    down_for = observed.down_for(member)
    if sightings.has_responded and down_for < timeout.total_seconds():
        message = (
            f"{member.label} was running with the same peer URL and may only be restarting; it counts as lost once it "
            f"has been down for start_timeout ({format_duration(timeout)})"
        )
        return Wait(message, f"if its data is lost, run `{command}`", code=Code.CLONE_GRACE_PERIOD)
    # A member with another name is another machine's, whose address has been reused. Replacing that is opt-in.
    is_added = observed.change is not None and observed.change.member_id == member.id
    is_own = is_added or not member.name or is_same_host(member.name, observed.name)
    period = MIN_DOWNTIME if is_own else observed.policy.replace_dead_after
    if not period:
        message = f"{member.label} is down and has this machine's peer URL, but another name"
        hint = f"if it is gone for good, run `{command}`, or set replace_dead_after in the cluster's policy"
        return Wait(message, hint, code=Code.IDENTITY_UNCLEAR)
    if down_for < period.total_seconds():
        message = (
            f"{member.label} has this machine's peer URL, so its data seems to be lost; this machine replaces it if "
            f"it stays down for {format_duration(period)}"
        )
        hint = "if this machine should have data, check --data-dir and its mount"
        return Wait(message, hint, code=Code.REPLACEMENT_PENDING)
    return None


# ---- Any machine ----


def _change_presumes_no_data(observed: Observation) -> bool:
    """Return whether the followed change is open, and was submitted because this machine seemed to have no data."""
    followed = observed.followed
    if not followed or not followed.request or followed.ending:
        return False
    data = observed.identity
    if data and observed.change and data.member_id == observed.change.member_id:
        return False  # it is the data of that change's own learner
    return followed.request.requested_change.only_if_down or observed.owns(followed.request)


def _wait_without_status(observed: Observation, problem: Reason) -> Wait:
    """Suggest the bootstrap marker only if nothing shows that the cluster exists."""
    if not observed.may_be_new or observed.sightings.has_seen_cluster or observed.cluster_id:
        return Wait(problem.message, problem.hint, code=problem.code)
    if not observed.disk.is_empty:
        hint = (
            f"{observed.paths.data_dir} or the WAL directory holds part of a member's data; check both settings. A "
            "bootstrap marker has no effect beside a WAL or a database: if the very first boot failed, move "
            "member/snap aside"
        )
        return Wait(problem.message, hint, code=problem.code)
    hint = (
        f"only if this is the cluster's very first boot, run `touch {observed.paths.marker}` on each founding member. "
        "This creates an EMPTY cluster: never do it during an outage"
    )
    return Wait(f"no member of {observed.cluster} responds", hint, code=Code.NO_MEMBER_RESPONDS)


def _wait_before_acting(observed: Observation, status: ClusterStatus, decision: Action | Replace | Wait) -> Wait | None:
    """Hold back a decision that would add this machine or start it, if the machine is unfit or has to back off."""
    is_submission = isinstance(decision, Replace) or decision is Action.JOIN
    is_start = decision in (Action.CLAIM, Action.START)
    if not is_submission and not is_start:
        return None
    if wait := _wait_if_peer_lacks_tls(observed, status) or _wait_if_disk_too_small(observed, status):
        return wait
    return _wait_after_change(observed) if is_submission else None


def _wait_after_change(observed: Observation) -> Wait | None:
    """Back off after a change has ended without this machine. A person's cancellation is never undone."""
    followed = observed.followed
    if not followed or not followed.ending or followed.is_withdrawn:
        return None
    if followed.ending.was_cancelled:
        hint = "restart this command to try again, or run `memberflow join` or `memberflow replace` for this member"
        if observed.join_record == followed.run:
            hint = f"delete {observed.paths.join_record} and {hint}"
        return Wait("the request to add this machine was cancelled", hint, code=Failure.CANCELLED)
    outcome = followed.failed_outcome
    if not outcome:
        return None
    delay = min(_MAX_RETRY_DELAY, _MIN_RETRY_DELAY * 2 ** (observed.failures - 1))
    if observed.now >= followed.ended_at + delay:
        return None
    if outcome.outcome in SUCCESSES:
        warnings = "; ".join(outcome.warnings) or "no data"
        message = f"the change ended as {outcome.outcome} without this machine: {warnings}"
        return Wait(message, code=Code.IDENTITY_UNCLEAR)
    message = f"this machine has not joined, and will try again: {outcome.reason}"
    return Wait(message, outcome.hint or "", code=outcome.failure or "")


def _wait_if_peer_lacks_tls(observed: Observation, status: ClusterStatus) -> Wait | None:
    """
    Keep a machine with peer TLS from contacting any peer without it.

    Another caller can forge the status. A certificate is then all that tells the cluster from an impostor, and etcd
    checks none at an http peer URL.
    """
    if not any(url.startswith("https:") for url in observed.peer_urls):
        return None
    for member in status.members:
        if url := next((url for url in member.peer_urls if not url.lower().startswith("https:")), None):
            message = f"this machine's peer URL uses https, but nothing would authenticate {member.label} at {url}"
            hint = (
                f"move every member to https first (see {Section.FROM_HTTP_TO_HTTPS}). If `etcdctl member list` "
                "does not show that URL, another client of the Temporal namespace is forging responses"
            )
            return Wait(message, hint, code=Failure.PEER_SCHEME_MISMATCH)
    return None


def _wait_if_other_cluster(observed: Observation, status: ClusterStatus) -> Wait | None:
    if observed.cluster_id in ("", status.cluster_id):
        return None
    message = f"{observed.cluster} has the cluster ID {status.cluster_id}, but --cluster-id is {observed.cluster_id}"
    hint = f"if the cluster was restored or rebuilt, start this machine with --cluster-id {status.cluster_id}"
    return Wait(message, hint, code=Failure.WRONG_CLUSTER)


def _wait_if_ambiguous(observed: Observation) -> Wait | None:
    """Wait if it is unclear which member this is, or if it is not meant to become a voter."""
    members = observed.members
    change = observed.change
    cluster = observed.cluster
    name = observed.name
    if len(members) > 1:
        message = f"this machine's peer URLs belong to several members: {', '.join(m.label for m in members)}"
        return Wait(message, "check --initial-advertise-peer-urls", code=Code.IDENTITY_UNCLEAR)
    if change and not _adds_this_machine(observed, change):
        urls = ", ".join(change.request.peer_urls)
        message = f"an open change is adding {name} at {urls}, which is not this machine's URL"
        return Wait(message, f"if that is wrong, run `memberflow cancel {cluster} {name}`", code=Code.IDENTITY_UNCLEAR)
    is_known_learner = any(m.is_learner and not foreign_learners([m], observed.policy) for m in members)
    is_permanent_learner = is_known_learner or name in observed.policy.known_learners
    if is_permanent_learner and not change:
        message = f"{name} is a permanent learner (known_learners), and a join would promote it"
        hint = "add it with `etcdctl member add NAME --learner --peer-urls=URL`, and start etcd directly"
        return Wait(message, hint, code=Code.IDENTITY_UNCLEAR)
    return None


def _adds_this_machine(observed: Observation, change: OpenChange) -> bool:
    """Return whether the change has this machine's peer URLs, as they are spelled here or in the member list."""
    return set(change.request.peer_urls) in (set(observed.peer_urls), set(observed.listed_peer_urls))


def _wait_if_disk_too_small(observed: Observation, status: ClusterStatus) -> Wait | None:
    """Wait unless the leader's database and a new WAL fit. This is the least that etcd needs in order to start."""
    free = observed.free_space
    db_size = status.statuses[status.leader].db_size
    if free is None:
        return None
    if free.wal is None:
        needs = [("data", free.data, db_size + _WAL_BYTES)]
    else:
        needs = [("data", free.data, db_size), ("WAL", free.wal, _WAL_BYTES)]
    for directory, available, needed in needs:
        if available < needed:
            message = (
                f"this machine's {directory} directory has {available / 1e6:.0f} MB free, but a new member needs at "
                f"least {needed / 1e6:.0f} MB there"
            )
            hint = "enlarge the disk, or free some space, for example by deleting member.leftover-* directories"
            return Wait(message, hint, code=Code.DISK_TOO_SMALL)
    return None


def _replace_command(observed: Observation, old: Member) -> str:
    return replace_command(observed.cluster, old.id, observed.name, observed.peer_urls)


def _follow(change: OpenChange) -> Wait:
    reason = change.wait or Reason("this machine has not been added yet", code=Code.CHECKING_STATUS)
    return Wait(reason.message, reason.hint, code=reason.code)
