"""
The decision of `memberflow exec`: how a member starts, given its disk, the cluster and its own open change.

No rule bootstraps a cluster without the marker, or removes a member that may be running. In doubt, they wait.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import Enum, auto

from memberflow.exec.disk import Disk, FreeSpace, Identity
from memberflow.membership.config.duration import format_duration
from memberflow.membership.config.policy import MIN_DOWNTIME, Policy
from memberflow.membership.diagnosis.wording import replace_command
from memberflow.membership.model.status import ClusterStatus, Member, State, foreign_learners, has_never_started
from memberflow.membership.model.verdicts import Wait
from memberflow.membership.names import is_same_host, is_same_url
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.failures import TIMEOUTS, Failure
from memberflow.membership.reasons.reason import Reason
from memberflow.membership.rules.cluster import wait_if_unstable
from memberflow.membership.steps import ROLLBACK
from memberflow.payloads.outcomes import Outcome

# The leader can still report a member as up just after it died. After this many seconds, the report is believed.
_UP_VIA_LEADER_PROOF = 5.0
# After a longer pause between two observations, as in a frozen container, a member's downtime starts again.
_MAX_OBSERVATION_GAP = 90.0
# etcd preallocates its current WAL segment and the next one (SegmentSizeBytes in server/storage/wal/wal.go).
_WAL_BYTES = 2 * 64_000_000


class Action(Enum):
    """What `exec` does next, unless it waits or replaces a member."""

    #: Start etcd with its data.
    RESTART = auto()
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


@dataclass(frozen=True)
class OpenChange:
    """An open join or replacement whose new member has this member's name."""

    peer_urls: tuple[str, ...]
    #: The ID of the member that it has added or adopted. Empty before that.
    member_id: str = ""
    #: For a replacement with `only_if_down`, the old member as given in the request. Otherwise empty.
    presumed_down: str = ""
    #: Whether it is being cancelled or rolled back.
    is_stopping: bool = False
    #: What it is waiting for, if anything.
    wait: Reason | None = None
    #: The claimant that may start its learner. Empty until there is one.
    claimed_by: str = ""
    #: Whether `exec` on this machine submitted it, rather than a person or a pipeline.
    is_own: bool = False


@dataclass(frozen=True)
class Downtime:
    """An unbroken series of observations in which a member was down."""

    #: The monotonic time of the first one, in seconds.
    since: float
    #: The monotonic time of the latest one, and the member's match index at the leader then.
    until: float = 0.0
    match: int = 0


@dataclass(frozen=True)
class Sightings:
    """What successive observations have shown. Times are monotonic seconds."""

    #: The member that has this machine's peer URL, to which the next two fields refer.
    member_id: str = ""
    #: Whether it has demonstrably been running while this process had no data, which makes this machine a clone.
    has_responded: bool = False
    #: Since when it has been up according to the leader in every observation. None if it is not.
    up_via_leader_since: float | None = None
    #: The downtime of every member that is down, by member ID.
    downtimes: Mapping[str, Downtime] = field(default_factory=dict)


@dataclass(frozen=True)
class Observation:
    """Everything that the decision depends on."""

    cluster: str
    #: This member's name, and its peer URLs in canonical form.
    name: str
    peer_urls: tuple[str, ...]
    disk: Disk
    #: The cluster's status, or why there is none.
    status: ClusterStatus | Reason
    policy: Policy = field(default_factory=Policy)
    change: OpenChange | None = None
    sightings: Sightings = field(default_factory=Sightings)
    #: The monotonic time, in seconds.
    now: float = 0.0
    #: Whether this process has submitted or seen a change for this member. A marker then comes too late: the ID that
    #: etcd would derive from --initial-cluster may already have been removed.
    is_joining: bool = False
    #: Tells this machine's data directory from that of a clone.
    claimant: str = ""
    #: None if it is unknown.
    free_space: FreeSpace | None = None
    #: The value of --cluster-id. Empty if it is not set.
    cluster_id: str = ""

    @property
    def members(self) -> tuple[Member, ...]:
        """The members that use one of this member's peer URLs, or the one that its open change has adopted."""
        if not isinstance(self.status, ClusterStatus):
            return ()
        adopted_id = self.change.member_id if self.change else ""
        return tuple(
            m
            for m in (*self.status.voters, *self.status.learners)
            if m.id == adopted_id or any(is_same_url(url, own) for url in m.peer_urls for own in self.peer_urls)
        )

    def down_for(self, member: Member) -> float:
        """Return for how many seconds the member has been seen down without interruption."""
        downtime = self.sightings.downtimes.get(member.id)
        return self.now - downtime.since if downtime else 0.0


def update_sightings(observed: Observation) -> Sightings:
    """Add this observation to its sightings. Time during which a member cannot be observed is not time spent down."""
    status, previous, now = observed.status, observed.sightings, observed.now
    if not isinstance(status, ClusterStatus):
        return replace(previous, up_via_leader_since=None, downtimes={})
    downtimes = _update_downtimes(status, previous.downtimes, now)
    if len(observed.members) != 1:
        return replace(previous, up_via_leader_since=None, downtimes=downtimes)
    [member] = observed.members
    if member.id != previous.member_id:
        previous = Sightings(member.id)
    has_responded, since = previous.has_responded or member.id in status.statuses, None
    if status.state(member) is State.UP_VIA_LEADER or (
        member.is_learner and status.raft_state(member.id) == "StateReplicate"
    ):
        since = now if previous.up_via_leader_since is None else previous.up_via_leader_since
        has_responded |= now - since >= _UP_VIA_LEADER_PROOF
    return Sightings(member.id, has_responded, since, downtimes)


def _update_downtimes(status: ClusterStatus, previous: Mapping[str, Downtime], now: float) -> dict[str, Downtime]:
    downtimes = {}
    for member in (*status.voters, *status.learners):
        if status.state(member) is State.DOWN:
            match = status.progress[member.id].match if member.id in status.progress else 0
            earlier = previous.get(member.id, Downtime(now, now, match))
            # A member whose log has grown was running between two observations.
            is_unbroken = match <= earlier.match and now - earlier.until <= _MAX_OBSERVATION_GAP
            downtimes[member.id] = Downtime(earlier.since if is_unbroken else now, now, match)
    return downtimes


def decide(observed: Observation) -> Action | Replace | Wait:
    """Decide how the member starts. The first rule that matches wins."""
    disk, status, change = observed.disk, observed.status, observed.change
    if disk.has_data:
        return Action.RESTART
    if disk.is_empty and disk.has_marker and not observed.is_joining:
        return Action.BOOTSTRAP
    if not isinstance(status, ClusterStatus):
        return Wait(status.message, status.hint, code=status.code)
    if wait := _wait_if_other_cluster(observed, status) or wait_if_unstable(status) or _wait_if_ambiguous(observed):
        return wait
    if change and change.is_stopping:
        return Wait("the change that adds this machine is stopping", code=Code.AWAITING_OTHER_CHANGE)
    decision = _decide_as_member(observed, status) if observed.members else _decide_as_new_machine(observed, status)
    if isinstance(decision, Replace) or decision in (Action.JOIN, Action.CLAIM, Action.START):
        return _wait_if_disk_too_small(observed, status) or decision
    return decision


def is_rolled_back_learner(data: Identity, outcome: Outcome) -> bool:
    """
    Return whether this data belongs to a learner that its own change removed after a timeout.

    A rollback never removes a voter, so such data holds nothing that the cluster lacks. After any other failure, a new
    attempt would fail in the same way, or overrule a person.
    """
    is_same_member = (outcome.cluster_id, outcome.member_id) == (data.cluster_id, data.member_id)
    was_removed = ROLLBACK.name in outcome.attempts and Code.TOO_LATE_TO_ROLL_BACK not in outcome.warning_codes
    return is_same_member and was_removed and outcome.failure in TIMEOUTS


# ---- A machine whose peer URL is not in the member list ----


def _decide_as_new_machine(observed: Observation, status: ClusterStatus) -> Action | Replace | Wait:
    change, decision = observed.change, _join_or_replace(observed, status)
    if change is None:
        return decision
    if change.is_own and not change.member_id and _is_outdated(observed, status, change, decision):
        return Action.WITHDRAW
    wait, down = _follow(change), status.voters_in(State.DOWN)
    if not down or wait.code != Code.VOTER_DOWN:
        return wait
    hint = f"if {down[0].label} is gone for good, run `{_replace_command(observed, down[0])}`"
    if not observed.policy.replace_dead_after:
        hint += ". To replace dead voters automatically, set replace_dead_after in the cluster's policy"
    return replace(wait, hint=hint)


def _join_or_replace(observed: Observation, status: ClusterStatus) -> Action | Replace | Wait:
    """With `replace_dead_after`, never join beside a voter that may be dead: nothing would remove it afterwards."""
    period = observed.policy.replace_dead_after
    down, unknown = status.voters_in(State.DOWN), status.voters_in(State.UNKNOWN)
    if not period or not (down or unknown):
        return Action.JOIN
    namesakes = [m for m in status.voters if m.name == observed.name]
    candidates = sorted(namesakes or status.voters, key=lambda m: int(m.id, 16))
    if dead := [m for m in candidates if _is_dead(observed, status, m)]:
        return Replace(dead[0].id)
    if pending := [m for m in candidates if m in down]:
        voter = max(pending, key=observed.down_for)
        message = (
            f"{voter.label} is down; this machine replaces it if it stays down for replace_dead_after "
            f"({format_duration(period)}), and joins otherwise"
        )
        return Wait(message, code=Code.REPLACEMENT_PENDING)
    if voter_in_doubt := next((m for m in candidates if m in unknown), None):
        message = f"the state of {voter_in_doubt.label} is unknown, so this machine neither replaces it nor joins"
        hint = "if this persists, check that the worker can read the leader's `/debug/vars` and `/metrics`"
        return Wait(message, hint, code=Code.OLD_MEMBER_STATE_UNKNOWN)
    message = f"{candidates[0].label} is running with this machine's name"
    return Wait(message, "give this machine its own --name", code=Code.POSSIBLE_CLONE)


def _is_dead(observed: Observation, status: ClusterStatus, voter: Member) -> bool:
    period = observed.policy.replace_dead_after
    return bool(period and status.state(voter) is State.DOWN and observed.down_for(voter) >= period.total_seconds())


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
    change, [member] = observed.change, observed.members
    is_ours = change is not None and change.member_id == member.id
    if (member.is_learner or is_ours) and has_never_started(status, member):
        if status.raft_state(member.id) == "StateSnapshot":
            message = f"the leader is sending a snapshot to {member.label}, which may be running on another machine"
            return Wait(message, code=Code.POSSIBLE_CLONE)
        if change and is_ours:
            return _start_if_claimed(observed, change, member)
        return _decide_as_new_machine(observed, status)
    if wait := _wait_if_clone(observed, status, member):
        if not change or change.presumed_down != member.id:
            return wait
        is_back = observed.sightings.has_responded and status.is_running(member)
        is_no_longer_allowed = change.is_own and wait.code == Code.IDENTITY_UNCLEAR
        return Action.WITHDRAW if is_back or is_no_longer_allowed else wait
    if is_ours and member.is_learner:
        return Action.RETRY
    return _follow(change) if change else Replace(member.id)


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
    sightings, timeout = observed.sightings, observed.policy.start_timeout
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
    if not (period := MIN_DOWNTIME if is_own else observed.policy.replace_dead_after):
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


def _wait_if_other_cluster(observed: Observation, status: ClusterStatus) -> Wait | None:
    if observed.cluster_id in ("", status.cluster_id):
        return None
    message = f"{observed.cluster} has the cluster ID {status.cluster_id}, but --cluster-id is {observed.cluster_id}"
    hint = f"if the cluster was restored or rebuilt, start this machine with --cluster-id {status.cluster_id}"
    return Wait(message, hint, code=Failure.WRONG_CLUSTER)


def _wait_if_ambiguous(observed: Observation) -> Wait | None:
    """Wait if it is unclear which member this is, or if it is not meant to become a voter."""
    members, change, cluster, name = observed.members, observed.change, observed.cluster, observed.name
    if len(members) > 1:
        message = f"this machine's peer URLs belong to several members: {', '.join(m.label for m in members)}"
        return Wait(message, "check --initial-advertise-peer-urls", code=Code.IDENTITY_UNCLEAR)
    if change and set(change.peer_urls) != set(observed.peer_urls):
        message = f"an open change is adding {name} at {', '.join(change.peer_urls)}, which is not this machine's URL"
        return Wait(message, f"if that is wrong, run `memberflow cancel {cluster} {name}`", code=Code.IDENTITY_UNCLEAR)
    is_known_learner = any(m.is_learner and not foreign_learners([m], observed.policy) for m in members)
    if not change and (is_known_learner or name in observed.policy.known_learners):
        message = f"{name} is a permanent learner (known_learners), and a join would promote it"
        return Wait(
            message, "add it with `etcdctl member add --learner`, and start etcd directly", code=Code.IDENTITY_UNCLEAR
        )
    return None


def _wait_if_disk_too_small(observed: Observation, status: ClusterStatus) -> Wait | None:
    """Wait unless the leader's database and a new WAL fit. This is the least that etcd needs in order to start."""
    free, db_size = observed.free_space, status.statuses[status.leader].db_size
    if free is None:
        return None
    needs = [("data", free.data, db_size + _WAL_BYTES)]
    if free.wal is not None:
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
