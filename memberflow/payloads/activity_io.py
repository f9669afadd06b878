"""The inputs and results of activities."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from memberflow.membership.in_doubt import Recipient
from memberflow.membership.model.member_env import MemberEnv
from memberflow.membership.model.status import ClusterStatus, Member
from memberflow.membership.model.verdicts import Check, Done, StepContext, Verdict, Wait
from memberflow.membership.reasons.reason import Reason
from memberflow.payloads.lock import LockState
from memberflow.payloads.requests import ChangeRequest, PlanRequest


@dataclass(frozen=True)
class InspectInput:
    """The input for a status check that only reports the cluster's state, without evaluating a step."""

    cluster: str


@dataclass(frozen=True)
class ProbeInput(InspectInput):
    """The input for a probe."""

    #: The peer URLs of the machine that is booting, if any.
    peer_urls: tuple[str, ...] = ()


@dataclass(frozen=True)
class StatusCheckResult:
    """A cluster's status, with the verdict for the step that it was checked for."""

    status: ClusterStatus
    verdict: Verdict
    #: Whether all members confirm the step's effect. None if the step needs no confirmation.
    confirmed: Verdict | None = None
    #: Warnings about the cluster's current state.
    warnings: tuple[Reason, ...] = ()
    #: Settings of the new member that would endanger the cluster once it is a voter.
    unfit: tuple[Check, ...] = ()
    #: The activity name of the step that `verdict` applies to. Empty if the check was for the step's confirmation.
    step: str = ""

    @property
    def lacks_only_health_check(self) -> bool:
        """Whether the step's rules have got as far as the health check, which has not run."""
        return isinstance(self.verdict, Wait) and self.verdict.needs == "health"


@dataclass(frozen=True)
class PinnedCluster:
    """The cluster that a running change or apply stays with, as of its last status check."""

    cluster_id: str
    voter_urls: tuple[str, ...]


@dataclass(frozen=True)
class PreflightInput:
    """The input for a preflight: the request, and what the change has learned so far."""

    plan: PlanRequest
    #: The workflow ID of the change.
    change: str
    #: The cluster ID and the voters' client URLs, from the change's previous status check.
    cluster_id: str = ""
    voter_urls: tuple[str, ...] = ()
    #: The ID of the new member, if the change already knows it.
    new_member_id: str | None = None
    #: The ID of the old member, as resolved by the first preflight. None in a later preflight (see `is_first`) means
    #: that the member was already gone. The name is never resolved again: it may belong to another member by now.
    old_member_id: str | None = None
    #: The ID of the voter that this change has promoted, if any.
    successor: str | None = None
    #: The revision conflicts that earlier checks of this change have proven.
    revision_conflicts: tuple[tuple[str, str], ...] = ()
    #: The `voters_before` of the previous preflight.
    voters_before: int = 0
    #: The cluster of the apply that has started this change. None for any other change.
    apply_cluster: PinnedCluster | None = None

    @property
    def pinned_cluster(self) -> PinnedCluster | None:
        """The cluster to check. None if that has yet to be determined from the clusters file."""
        return PinnedCluster(self.cluster_id, self.voter_urls) if self.cluster_id else self.apply_cluster

    @property
    def is_first(self) -> bool:
        """Whether this is the first preflight of the change, which resolves the old member's name."""
        return not self.cluster_id

    @property
    def request(self) -> ChangeRequest:
        return self.plan.change

    @property
    def cluster(self) -> str:
        return str(self.plan.request.get("cluster", ""))


@dataclass(frozen=True)
class PreflightResult:
    """The state of the cluster and the members involved, before the next step of a change."""

    status_check: StatusCheckResult
    lock: LockState
    #: The preflight checks. If any of them is a refusal, the change ends.
    checks: tuple[Check, ...]
    #: The member to remove. None if it is not in the member list, or if the change removes no member.
    old_member: Member | None = None
    #: The ID of the old member, if an earlier run of the same change has already removed it.
    removed_id: str | None = None
    #: The ID of the voter that this change, or an earlier run of it, has promoted. None if there is none.
    successor: str | None = None
    #: The ID of the new member. None if it is not in the member list, or if the change adds no member.
    new_member_id: str | None = None
    #: The new member's peer URLs. If a member already has equivalent URLs, etcd's spelling of them is used.
    peer_urls: tuple[str, ...] = ()
    #: Whether a replacement removes the old member before it adds the new one.
    remove_first: bool = False
    #: Whether that order follows from the state of the old member, and must be chosen again if the state changes.
    may_reorder: bool = False
    #: False if some checks could not run, as during an election. No request may be sent on such a preflight.
    is_conclusive: bool = False
    #: The number of voters before this change, or an earlier run of it, promoted the new member.
    voters_before: int = 0
    #: The voters' client URLs before the member with `removed_id` was removed.
    previous_voter_urls: tuple[str, ...] = ()

    @property
    def is_voter(self) -> bool:
        """Whether the new member is already a voter."""
        return self.status_check.status.votes(self.new_member_id)


@dataclass(frozen=True)
class StepInput:
    """The input for an activity that checks, waits for or performs a step."""

    #: The step's activity name (see `membership.steps`).
    step: str
    context: StepContext
    #: True if the mutation has taken effect, and the activity checks whether all members confirm it.
    confirming: bool = False
    #: Whether a wait ends as soon as only the health check is missing, because the mutation that follows runs it.
    defers_health_check: bool = False
    #: The member env that was published. A wait ends if it becomes outdated before the new member has started.
    member_env: MemberEnv | None = None
    #: The ID of the foreign learner that the change is waiting for. Empty if there is none.
    foreign_learner_id: str = ""
    #: The voters' client URLs, from the change's last status check.
    voter_urls: tuple[str, ...] = ()

    @property
    def cluster(self) -> str:
        return self.context.cluster

    @property
    def member(self) -> str:
        return self.context.name


@dataclass(frozen=True)
class InDoubtInput:
    """The input for waiting until the in-doubt requests of a change can no longer take effect."""

    cluster: str
    #: The expected cluster ID. Responses from any other cluster are ignored.
    cluster_id: str
    #: The members that may still hold a request.
    recipients: tuple[Recipient, ...]
    #: How long to wait, in seconds from when the activity was scheduled.
    timeout: float
    #: The member being added or removed, for logging.
    member: str = ""
    #: Member IDs and client URLs that must not be contacted.
    avoid: tuple[str, ...] = ()
    #: The voters' client URLs, from the change's last status check.
    voter_urls: tuple[str, ...] = ()


Applied = Literal["yes", "no", "maybe"]
#: The reason of a mutation that succeeded.
NO_ERROR = Reason("")


@dataclass(frozen=True)
class MutationResult:
    """
    The result of a mutation activity, which sends at most one request.

    `reason` determines only the backoff and the message shown. A status check always decides whether to send the next
    mutation.
    """

    sent: bool
    #: "yes" if etcd's response or the member list shows the effect, "no" if the request was not sent or was definitely
    #: rejected, and "maybe" otherwise.
    applied: Applied
    #: Why the request was not sent, or the error that etcd returned.
    reason: Reason = NO_ERROR
    #: True if the request was not sent because the change does not hold the cluster lock.
    lock_lost: bool = False
    #: True if the effect was observed before any response arrived.
    response_lost: bool = False
    #: The ID of the member that the request was sent to. Empty if it was not sent.
    sent_to: str = ""
    #: The ID of the new member, from the MemberAdd response. Empty for other requests.
    member_id: str = ""
    #: The status check that followed the request, or the one that ruled it out. None if there is neither.
    status_check: StatusCheckResult | None = None

    @property
    def is_ambiguous(self) -> bool:
        """Whether the request was sent and got no response that says if it took effect."""
        return self.response_lost or self.applied == "maybe"

    @property
    def effect_observed(self) -> bool:
        return self.status_check is not None and isinstance(self.status_check.verdict, Done)


#: The reason code of a mutation that has not sent its request, but may be tried again.
NOT_SENT = "NotSent"


def not_sent(reason: str, *, lock_lost: bool = False) -> MutationResult:
    """Return the result of a mutation whose request was never sent."""
    return MutationResult(sent=False, applied="no", reason=Reason(reason, code=NOT_SENT), lock_lost=lock_lost)
