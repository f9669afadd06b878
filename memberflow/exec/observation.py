"""What `memberflow exec` knows when it decides, and how each new observation adds to the earlier ones."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from memberflow.exec.disk import Disk, FreeSpace, Identity, Paths, RunRef
from memberflow.membership.config.policy import Policy
from memberflow.membership.model.status import ClusterStatus, Member, RaftState, State
from memberflow.membership.reasons.failures import Failure
from memberflow.membership.reasons.reason import Reason
from memberflow.payloads.outcomes import Outcome
from memberflow.payloads.requests import NewMemberRequest

# The leader can still report a member as up just after it died. After this many seconds, the report is believed.
_UP_VIA_LEADER_PROOF = 5.0
# After a longer pause between two observations, as in a frozen container, a member's downtime starts again.
_MAX_OBSERVATION_GAP = 90.0


@dataclass(frozen=True)
class OpenChange:
    """An open join or replacement whose new member has this member's name."""

    run: RunRef
    request: NewMemberRequest
    #: The ID of the member that it has added or adopted. Empty before that.
    member_id: str = ""
    #: Whether it is being cancelled or rolled back.
    is_stopping: bool = False
    cancel_requested: bool = False
    #: What it is waiting for, if anything.
    wait: Reason | None = None
    #: The claimant that may start its learner. Empty until there is one.
    claimed_by: str = ""

    @property
    def presumed_down(self) -> str:
        """For a replacement with `only_if_down`, the old member as given in the request. Otherwise empty."""
        return self.request.leaving if self.request.requested_change.only_if_down else ""


@dataclass(frozen=True)
class Ending:
    """How a change has ended."""

    #: None if Temporal no longer retains the change.
    outcome: Outcome | None
    #: Whether anybody has cancelled or terminated it, whatever its outcome.
    was_cancelled: bool = False


@dataclass(frozen=True)
class Followed:
    """The change that this process last submitted, saw open, or found in the join record."""

    run: RunRef
    #: None for a change from the join record that has not been seen open.
    request: NewMemberRequest | None = None
    #: Whether `exec` has cancelled it, or may have done so before this process started.
    is_withdrawn: bool = False
    #: None while it is open. Otherwise `ended_at` is the monotonic time at which that was observed.
    ending: Ending | None = None
    ended_at: float = 0.0

    @property
    def failed_outcome(self) -> Outcome | None:
        """The outcome, if the change has ended in a way that submitting it again at once would only repeat."""
        if not self.ending or self.is_withdrawn:
            return None
        outcome = self.ending.outcome
        return outcome if outcome and outcome.failure != Failure.OLD_MEMBER_GONE else None

    def is_open_as(self, run: RunRef) -> bool:
        """Return whether it is this run, and has not been seen to end. A submission does not learn its run ID."""
        return not self.ending and self.run in (run, RunRef(run.workflow_id))


@dataclass(frozen=True)
class Downtime:
    """An unbroken series of observations in which a member was down."""

    #: The monotonic time of the first one, in seconds.
    since: float
    #: The monotonic time of the latest one, and the member's match index at the leader then.
    until: float = 0.0
    match: int = 0


@dataclass(frozen=True)
class Recovery:
    """The end of a member's latest downtime. It is forgotten once the member has stayed up."""

    at: float
    #: Whether the member has been down again since this recovery or an earlier one.
    has_relapsed: bool = False


@dataclass(frozen=True)
class Sightings:
    """What successive observations have shown. Times are monotonic seconds."""

    #: The member that has this machine's peer URL, to which the next two fields refer.
    member_id: str = ""
    #: Whether it has demonstrably been running while this process had no data, which makes this machine a clone.
    has_responded: bool = False
    #: Since when it has been up according to the leader in every observation. None if it is not.
    up_via_leader_since: float | None = None
    #: The downtime of every member that is down, and the recent recoveries, by member ID.
    downtimes: Mapping[str, Downtime] = field(default_factory=dict)
    recoveries: Mapping[str, Recovery] = field(default_factory=dict)
    has_seen_cluster: bool = False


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
    #: The fields of the same names in the worker's `Probe`.
    listed_peer_urls: tuple[str, ...] = ()
    may_be_new: bool = False
    sightings: Sightings = field(default_factory=Sightings)
    #: The monotonic time, in seconds.
    now: float = 0.0

    change: OpenChange | None = None
    followed: Followed | None = None
    #: How many of the followed changes had a `failed_outcome`.
    failures: int = 0
    #: A request that was cancelled in order to be submitted again.
    request_to_repeat: NewMemberRequest | None = None
    #: Whether this process has submitted or seen a change for this member. A marker then comes too late: the ID that
    #: etcd would derive from --initial-cluster may already have been removed.
    is_joining: bool = False

    #: Tells this machine's data directory from that of a clone.
    claimant: str = ""
    #: The value of --cluster-id. Empty if it is not set.
    cluster_id: str = ""
    paths: Paths = field(default_factory=Paths)
    #: The next three are None if they are unknown.
    free_space: FreeSpace | None = None
    identity: Identity | None = None
    join_record: RunRef | None = None

    @property
    def members(self) -> tuple[Member, ...]:
        """The members that the worker finds at this machine's peer URLs, or the one that its change has adopted."""
        if not isinstance(self.status, ClusterStatus):
            return ()
        found = self.status.members_at(self.listed_peer_urls or self.peer_urls)
        adopted_id = self.change.member_id if self.change else ""
        return tuple(m for m in (*self.status.voters, *self.status.learners) if m in found or m.id == adopted_id)

    def owns(self, request: NewMemberRequest) -> bool:
        """Return whether `exec` on this machine submitted the request, rather than a person or a pipeline."""
        return request.from_exec and set(request.peer_urls) == set(self.peer_urls)

    def down_for(self, member: Member) -> float:
        """Return for how many seconds the member has been seen down without interruption."""
        downtime = self.sightings.downtimes.get(member.id)
        return self.now - downtime.since if downtime else 0.0

    def is_flapping(self, member: Member) -> bool:
        """Return whether the member's downtime has started again, and it has not stayed up since."""
        recovery = self.sightings.recoveries.get(member.id)
        return recovery is not None and recovery.has_relapsed


def with_change(observed: Observation, change: OpenChange | None, ending: Ending | None) -> Observation:
    """Add the open change to the observation, or else the ending of the followed change, if it has just been read."""
    if change:
        return _with_open_change(observed, change)
    if observed.followed is None:
        return replace(observed, change=None)
    if ending is None:
        return replace(observed, change=None, is_joining=True)
    ended = replace(observed.followed, ending=ending, ended_at=observed.now)
    failures = observed.failures + 1 if ended.failed_outcome else observed.failures
    return replace(observed, change=None, is_joining=True, followed=ended, failures=failures)


def _with_open_change(observed: Observation, change: OpenChange) -> Observation:
    """Follow this change from now on."""
    is_withdrawn = _is_withdrawn(observed, change)
    return replace(
        observed,
        change=change,
        is_joining=True,
        followed=Followed(change.run, change.request, is_withdrawn),
        request_to_repeat=observed.request_to_repeat if is_withdrawn else None,
    )


def _is_withdrawn(observed: Observation, change: OpenChange) -> bool:
    """Return whether `exec` itself has cancelled the open change, or may have done so before this process started."""
    followed = observed.followed
    if followed and followed.is_open_as(change.run):
        return followed.is_withdrawn
    # A cancellation that precedes this process may be its predecessor's own, and a restart means "try again".
    is_first_change_seen = followed is None and not observed.is_joining
    return change.cancel_requested and is_first_change_seen


def update_sightings(observed: Observation) -> Sightings:
    """Add this observation to its sightings. Time during which a member cannot be observed is not time spent down."""
    status = observed.status
    if not isinstance(status, ClusterStatus):
        return replace(observed.sightings, up_via_leader_since=None, downtimes={})
    downtimes = {}
    recoveries = {}
    for member in (*status.voters, *status.learners):
        if downtime := _next_downtime(observed, status, member):
            downtimes[member.id] = downtime
        if recovery := _next_recovery(observed, status, member):
            recoveries[member.id] = recovery
    return replace(
        _sight_own_member(observed, status), downtimes=downtimes, recoveries=recoveries, has_seen_cluster=True
    )


def _sight_own_member(observed: Observation, status: ClusterStatus) -> Sightings:
    """Return the sightings with what this observation shows of the member that has this machine's peer URL."""
    if len(observed.members) != 1:
        return replace(observed.sightings, up_via_leader_since=None)
    [member] = observed.members
    previous = observed.sightings if member.id == observed.sightings.member_id else Sightings()
    is_replicating_learner = member.is_learner and status.raft_state(member.id) == RaftState.REPLICATE
    up_since = None
    if status.state(member) is State.UP_VIA_LEADER or is_replicating_learner:
        up_since = observed.now if previous.up_via_leader_since is None else previous.up_via_leader_since
    has_stayed_up = up_since is not None and observed.now - up_since >= _UP_VIA_LEADER_PROOF
    has_responded = previous.has_responded or member.id in status.statuses or has_stayed_up
    return replace(observed.sightings, member_id=member.id, has_responded=has_responded, up_via_leader_since=up_since)


def _next_downtime(observed: Observation, status: ClusterStatus, member: Member) -> Downtime | None:
    """Return the member's downtime after this observation, or None if it is not down."""
    if status.state(member) is not State.DOWN:
        return None
    earlier = observed.sightings.downtimes.get(member.id)
    since = observed.now
    if earlier and not _has_recovered(status, member, earlier) and observed.now - earlier.until <= _MAX_OBSERVATION_GAP:
        since = earlier.since
    return Downtime(since, observed.now, _match_index(status, member))


def _next_recovery(observed: Observation, status: ClusterStatus, member: Member) -> Recovery | None:
    """Return the member's latest recovery after this observation, or None if it has none or has stayed up since."""
    downtime = observed.sightings.downtimes.get(member.id)
    recovery = observed.sightings.recoveries.get(member.id)
    if downtime and _has_recovered(status, member, downtime):
        recovery = Recovery(observed.now, has_relapsed=observed.is_flapping(member))
    if recovery is None:
        return None
    if status.state(member) is State.DOWN:
        return replace(recovery, has_relapsed=True)
    period = observed.policy.replace_dead_after or observed.policy.start_timeout
    has_stayed_up = observed.now - recovery.at >= period.total_seconds()
    return None if has_stayed_up else recovery


def _has_recovered(status: ClusterStatus, member: Member, downtime: Downtime) -> bool:
    """Return whether the member has been running since the last observation of this downtime."""
    if _match_index(status, member) > downtime.match:
        return True  # a member whose log has grown was running between two observations
    has_leader = status.leader in status.statuses  # without a leader, nobody is down
    return has_leader and status.state(member) is not State.DOWN


def _match_index(status: ClusterStatus, member: Member) -> int:
    return status.progress[member.id].match if member.id in status.progress else 0
