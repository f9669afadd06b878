"""The arguments and results of activities."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from memberflow.membership.checks import Check
from memberflow.membership.in_doubt import Recipient
from memberflow.membership.model import ClusterStatus, Member, MemberEnv
from memberflow.membership.reason import Reason
from memberflow.membership.verdicts import Done, StepContext, Verdict
from memberflow.messages.lock import LockState
from memberflow.messages.requests import ChangeRequest, PlanRequest


@dataclass(frozen=True)
class InspectInput:
    """A request for a look that is not judged."""

    cluster: str


@dataclass(frozen=True)
class StatusCheckResult:
    """One look at a cluster, judged for the step for which it was made."""

    status: ClusterStatus
    verdict: Verdict
    #: The verdict on the confirmation of the step. None: it has none.
    confirmed: Verdict | None = None
    #: Oddities of the cluster at this moment, a sentence for each.
    warnings: tuple[Reason, ...] = ()
    #: Settings of the new member that endanger the cluster once it votes.
    unfit: tuple[Check, ...] = ()
    #: That step, by its activity. Empty: the question was whether every member confirms it.
    step: str = ""


@dataclass(frozen=True)
class PreflightInput:
    """The preflight of a change: its request, and the knowledge of the change that asks."""

    plan: PlanRequest
    #: The workflow ID of the change.
    change: str
    #: The cluster's ID and the client URLs of its voters, from an earlier look of the change.
    cluster_id: str = ""
    voter_urls: tuple[str, ...] = ()
    #: The ID of the new member, if the change already knows it.
    new_member_id: str | None = None
    #: The ID of the old member, as resolved by the first preflight. None in a later preflight (see `is_first`) means
    #: that the member was already gone. The name is never resolved again: it may belong to another member by now.
    old_member_id: str | None = None
    #: The ID of the voter that this change has promoted, if any.
    successor: str | None = None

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
    """The situation of a change before its next step."""

    status_check: StatusCheckResult
    lock: LockState
    #: A refusal among them ends the change.
    checks: tuple[Check, ...]
    #: The member that leaves. None: it is not in the list, or no member leaves.
    old_member: Member | None = None
    #: The ID of the member that an earlier run of this very change removed, where it is not in the list any more.
    removed_id: str | None = None
    #: The ID of the new voter that this change has brought in, or an earlier run of it. Empty: none.
    successor: str | None = None
    #: The ID of the new member. Empty: it is not in the list, or no member joins.
    new_member_id: str | None = None
    #: The new member's peer URLs, in the spelling of the cluster where one of its members has them.
    peer_urls: tuple[str, ...] = ()
    #: Of a replace: whether the old member leaves before the new one joins.
    remove_first: bool = False

    @property
    def is_voter(self) -> bool:
        """Whether the new member votes already."""
        return self.status_check.status.votes(self.new_member_id)


@dataclass(frozen=True)
class StepInput:
    """A step that an activity watches, or acts on."""

    #: By the name of its activity, see `membership.steps`.
    step: str
    context: StepContext
    #: The act is done, and the question is whether every member confirms it.
    confirming: bool = False
    #: The values that the new member was given. A wait ends when they have become wrong before its start.
    member_env: MemberEnv | None = None
    #: The ID of a foreign learner that is waited for, empty where there is none.
    foreign: str = ""
    #: Client URLs of voters, from the last look of the change.
    voter_urls: tuple[str, ...] = ()

    @property
    def cluster(self) -> str:
        return self.context.cluster

    @property
    def member(self) -> str:
        return self.context.name


@dataclass(frozen=True)
class InDoubtInput:
    """The members that must be heard before no call of a change can take effect any more."""

    cluster: str
    #: The cluster's ID: answers of another cluster prove nothing.
    cluster_id: str
    holders: tuple[Recipient, ...]
    #: Seconds, from the moment that the activity was scheduled.
    timeout: float
    #: The member that the change is about, for the log.
    member: str = ""
    #: Members and client URLs that are not asked for anything.
    avoid: tuple[str, ...] = ()
    #: Client URLs of voters, from the last look of the change.
    voter_urls: tuple[str, ...] = ()


Applied = Literal["yes", "no", "maybe"]
#: The empty reason of a call that went through.
NO_ERROR = Reason("")


@dataclass(frozen=True)
class MutationResult:
    """
    An act's report of its one call.

    The reason decides how long to pause and which message a person gets. The next act is decided by looking.
    """

    sent: bool
    #: "yes" (etcd said so, or the list shows it), "no" (not sent, or certainly refused), "maybe".
    applied: Applied
    #: Why nothing was sent, or the error that came back.
    reason: Reason = NO_ERROR
    #: Nothing was sent because the change does not have the turn.
    lock_lost: bool = False
    #: The effect was seen before an answer came.
    response_lost: bool = False
    #: ID of the member that was sent the call, empty when nothing was sent.
    sent_to: str = ""
    #: Of an add: the ID of the new member, by etcd's answer.
    member_id: str = ""
    #: The look after the call. None: there was no call, or that look failed.
    status_check: StatusCheckResult | None = None

    @property
    def effect_observed(self) -> bool:
        return self.status_check is not None and isinstance(self.status_check.verdict, Done)


def not_sent(reason: str, *, lock_lost: bool = False) -> MutationResult:
    return MutationResult(sent=False, applied="no", reason=Reason(reason, code="NotSent"), lock_lost=lock_lost)
