"""Payloads for `apply`: the desired member list, and the result of comparing it with the cluster."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Annotated

from pydantic import FailFast, Field, field_validator

from memberflow.membership.config.strict_model import StrictModel
from memberflow.membership.desired_state import PlannedChange
from memberflow.membership.model.verdicts import Check, Wait
from memberflow.membership.names import MAX_PEER_URLS, Name
from memberflow.membership.reasons.reason import Reason
from memberflow.payloads.activity_io import PinnedCluster
from memberflow.payloads.ids import apply_id
from memberflow.payloads.lock import LockState
from memberflow.payloads.requests import (
    CLIENTS_UPDATED,
    ChangeRequest,
    JoinRequest,
    PeerUrls,
    RemoveRequest,
    ReplaceRequest,
    Request,
)

#: The maximum length of a desired member list. Each member adds about 30 events to the workflow history of an apply.
MAX_MEMBERS = 50


class DesiredMember(StrictModel):
    """An entry in the desired member list."""

    name: Name = Field(description="name of the member (its ETCD_NAME)")
    peer_urls: PeerUrls = Field(min_length=1, max_length=MAX_PEER_URLS, description="peer URLs of the member")

    def __str__(self) -> str:
        return f"{self.name}={','.join(sorted(self.peer_urls))}"


class ApplyRequest(Request):
    """Bring a cluster to the desired member list by running joins, replacements and removals one at a time."""

    members: Annotated[tuple[DesiredMember, ...], FailFast()] = Field(
        min_length=1, max_length=MAX_MEMBERS, description="desired members; new members join in this order"
    )
    prune: bool = Field(default=False, description="remove members that are not in the list")
    clients_updated: bool = Field(default=False, description=CLIENTS_UPDATED)

    @field_validator("members")
    @classmethod
    def _reject_duplicate_members(cls, members: tuple[DesiredMember, ...]) -> tuple[DesiredMember, ...]:
        reject_duplicates("name", (member.name for member in members))
        reject_duplicates("peer URL", (url for member in members for url in member.peer_urls))
        return members

    @property
    def summary(self) -> str:
        names = ", ".join(member.name for member in self.members)
        return f"Apply member list to {self.cluster}: {names}{' (prune)' if self.prune else ''}"

    @property
    def workflow_id(self) -> str:
        return apply_id(self.cluster)

    def change(self, step: PlannedChange) -> ChangeRequest:
        """Build the request for one of the planned changes."""
        fields = {"cluster": self.cluster, "requested_by": self.requested_by}
        if step.operation == "remove":
            return RemoveRequest.model_validate({**fields, "member": step.member})
        new_member = next(member for member in self.members if member.name == step.member)
        fields |= new_member.model_dump()
        if step.operation == "join":
            return JoinRequest.model_validate(fields)
        return ReplaceRequest.model_validate({**fields, "old": step.old, "clients_updated": self.clients_updated})


def reject_duplicates(field_name: str, values: Iterable[str]) -> None:
    """Raise ValueError for the first value that occurs more than once."""
    seen = set[str]()
    for value in values:
        if value in seen:
            raise ValueError(f"duplicate {field_name} {value}")
        seen.add(value)


@dataclass(frozen=True)
class CompareInput:
    """The input for comparing a cluster with the desired member list."""

    request: ApplyRequest
    #: The cluster ID and the voters' client URLs, from the apply's previous status check.
    cluster_id: str = ""
    voter_urls: tuple[str, ...] = ()

    @property
    def is_first(self) -> bool:
        """Whether this is the first comparison of the apply."""
        return not self.cluster_id

    @property
    def pinned_cluster(self) -> PinnedCluster | None:
        """The cluster to check. None if that has yet to be determined from the clusters file."""
        return PinnedCluster(self.cluster_id, self.voter_urls) if self.cluster_id else None

    @property
    def cluster(self) -> str:
        return self.request.cluster


@dataclass(frozen=True)
class CompareResult:
    """The difference between a cluster's current members and the desired member list."""

    #: The remaining changes, in order. Empty if the cluster already matches the list.
    steps: tuple[PlannedChange, ...]
    #: The preflight checks. If any of them is a refusal, the desired state cannot be reached.
    checks: tuple[Check, ...]
    cluster_id: str
    #: The names of the voters.
    voters: tuple[str, ...]
    #: The voters' client URLs, which keep the cluster reachable after all configured endpoints have been removed.
    voter_urls: tuple[str, ...]
    #: Why the next change cannot be chosen yet, for example because of a leader election. None if it can.
    wait: Wait | None = None
    #: The preflight checks of the first change. Only the first comparison runs them.
    first_checks: tuple[Check, ...] = ()
    #: The state of the cluster lock, as that change would find it.
    lock: LockState = field(default_factory=LockState)
    #: Those warnings in `checks` that are about the cluster's current state.
    cluster_warnings: tuple[Reason, ...] = ()
    #: How many voters can fail without losing quorum.
    failure_tolerance: int | None = None
    #: The IDs of the learners.
    learner_ids: tuple[str, ...] = ()


@dataclass(frozen=True)
class ApplyPlan:
    """The result of `memberflow apply --dry-run`."""

    cluster: str
    steps: tuple[PlannedChange, ...]
    checks: tuple[Check, ...]
    #: The checks of the first change, as in its own dry run. Empty if there is no change, or if the plan is refused.
    first: tuple[Check, ...] = ()
