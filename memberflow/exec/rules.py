"""
The decision of `memberflow exec`: how a member starts, given its disk, the cluster and its own open change.

No rule founds a cluster without the bootstrap marker, or removes a member that may be running. In doubt, they wait.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from enum import Enum, auto

from memberflow.exec.disk import Disk
from memberflow.membership.config.duration import format_duration
from memberflow.membership.config.policy import Policy
from memberflow.membership.model.names import is_same_url
from memberflow.membership.model.status import ClusterStatus, Member, State, foreign_learners, has_never_started
from memberflow.membership.model.verdicts import Wait
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.reason import Reason
from memberflow.membership.reasons.wording import replace_command
from memberflow.membership.rules.cluster import is_stable

# The leader can still report a member as up just after it died. After this many seconds, the report is believed.
_UP_VIA_LEADER_PROOF = 5.0
# A member that was never seen running counts as lost after this many seconds, which covers a quick restart of the
# original if this machine is a clone, and a volume that is mounted slightly late.
_MIN_DOWNTIME = 15.0


class Action(Enum):
    """What `exec` does next, unless it waits."""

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
    #: Submit a replacement of the member that has this peer URL, by ID and only if it is down.
    REPLACE = auto()
    #: Cancel the open change, in order to submit the same request again.
    RETRY = auto()
    #: Cancel the open replacement, because its old member turned out to be running.
    WITHDRAW = auto()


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


@dataclass(frozen=True)
class Sightings:
    """What successive observations have shown of the member that has this peer URL. Times are monotonic seconds."""

    member_id: str = ""
    #: Whether it has demonstrably been running while this process had no data, which makes this machine a clone.
    has_responded: bool = False
    #: Since when it has been up according to the leader, or down, in every observation. None if it is not.
    up_via_leader_since: float | None = None
    down_since: float | None = None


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


def update_sightings(observed: Observation) -> Sightings:
    """Add this observation to its sightings. Time during which the member cannot be observed is not time spent down."""
    status, previous, now = observed.status, observed.sightings, observed.now
    if not isinstance(status, ClusterStatus) or len(observed.members) != 1:
        return replace(previous, up_via_leader_since=None, down_since=None)
    [member] = observed.members
    if member.id != previous.member_id:
        previous = Sightings(member.id)
    if member.id in status.statuses:
        return Sightings(member.id, has_responded=True)
    if status.state(member) is State.UP_VIA_LEADER or (
        member.is_learner and status.raft_state(member.id) == "StateReplicate"
    ):
        since = now if previous.up_via_leader_since is None else previous.up_via_leader_since
        return Sightings(member.id, previous.has_responded or now - since >= _UP_VIA_LEADER_PROOF, since)
    if status.state(member) is not State.DOWN:
        return Sightings(member.id, previous.has_responded)
    since = now if previous.down_since is None else previous.down_since
    return Sightings(member.id, previous.has_responded, down_since=since)


def decide(observed: Observation) -> Action | Wait:
    """Decide how the member starts. The first rule that matches wins."""
    disk, status, change = observed.disk, observed.status, observed.change
    if disk.has_data:
        return Action.RESTART
    if disk.is_empty and disk.has_marker and not observed.is_joining:
        return Action.BOOTSTRAP
    if not isinstance(status, ClusterStatus):
        return Wait(status.message, status.hint, code=status.code)
    if wait := is_stable(status) or _wait_if_ambiguous(observed):
        return wait
    if change and change.is_stopping:
        return Wait(f"the open change for {observed.name} is stopping", code=Code.AWAITING_OTHER_CHANGE)
    if not observed.members:
        return _follow(change) if change else Action.JOIN

    [member] = observed.members
    is_ours = change is not None and change.member_id == member.id
    if (member.is_learner or is_ours) and has_never_started(status, member):
        if status.raft_state(member.id) == "StateSnapshot":
            message = f"the leader is sending a snapshot to {member.label}, which may be running on another machine"
            return Wait(message, code=Code.POSSIBLE_CLONE)
        if change and is_ours:
            return _start_if_claimed(observed, change, member)
        return _follow(change) if change else Action.JOIN
    if change and change.presumed_down == member.id and observed.sightings.has_responded and status.is_running(member):
        return Action.WITHDRAW
    if wait := _wait_if_clone(observed, status, member):
        return wait
    if is_ours and member.is_learner:
        return Action.RETRY
    return _follow(change) if change else Action.REPLACE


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


def _wait_if_ambiguous(observed: Observation) -> Wait | None:
    """Wait if it is unclear which member this is, or if it is not meant to become a voter."""
    members, change, cluster, name = observed.members, observed.change, observed.cluster, observed.name
    if len(members) > 1:
        message = f"this member's peer URLs belong to several members: {', '.join(m.label for m in members)}"
        return Wait(message, "check --initial-advertise-peer-urls", code=Code.IDENTITY_UNCLEAR)
    if change and set(change.peer_urls) != set(observed.peer_urls):
        message = f"an open change is adding {name} at {', '.join(change.peer_urls)}, which is not this member's URL"
        return Wait(message, f"if that is wrong, run `memberflow cancel {cluster} {name}`", code=Code.IDENTITY_UNCLEAR)
    is_known_learner = any(m.is_learner and not foreign_learners([m], observed.policy) for m in members)
    if not change and (is_known_learner or name in observed.policy.known_learners):
        message = f"{name} is a permanent learner (known_learners), and a join would promote it"
        return Wait(
            message, "add it with `etcdctl member add --learner`, and start etcd directly", code=Code.IDENTITY_UNCLEAR
        )
    return None


def _wait_if_clone(observed: Observation, status: ClusterStatus, member: Member) -> Wait | None:
    """Wait while the member that has this peer URL may be running on another machine, or may only be restarting."""
    sightings, timeout = observed.sightings, observed.policy.start_timeout
    hint = "if this machine is a clone, give it its own --name and peer URL. Otherwise, check --data-dir and its mount"
    if status.is_running(member):
        message = f"this machine has no data, but {member.label} is running with the same peer URL"
        return Wait(message, hint, code=Code.POSSIBLE_CLONE)
    command = replace_command(observed.cluster, member.id, observed.name, observed.peer_urls)
    if status.state(member) is not State.DOWN:
        message = f"{member.label} has this peer URL and does not respond, but the leader does not report it as down"
        hint = f"if this persists and you are sure that its data is lost, run `{command} --force`"
        return Wait(message, hint, code=Code.OLD_MEMBER_STATE_UNKNOWN)
    down_for = 0.0 if sightings.down_since is None else observed.now - sightings.down_since
    if sightings.has_responded and down_for < timeout.total_seconds():
        message = (
            f"{member.label} was running with the same peer URL and may only be restarting; it counts as lost once it "
            f"has been down for start_timeout ({format_duration(timeout)})"
        )
        return Wait(message, f"if its data is lost, run `{command}`", code=Code.CLONE_GRACE_PERIOD)
    if down_for < _MIN_DOWNTIME:
        message = f"{member.label} is down, and counts as lost if it stays down for {_MIN_DOWNTIME:.0f}s"
        return Wait(message, code=Code.CLONE_GRACE_PERIOD)
    return None


def _follow(change: OpenChange) -> Wait:
    reason = change.wait or Reason("the change has not added the learner yet", code=Code.CHECKING_STATUS)
    return Wait(reason.message, reason.hint, code=reason.code)
