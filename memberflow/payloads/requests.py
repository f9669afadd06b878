"""Workflow inputs for changes, dry runs and inspections, and the result of a dry run."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Annotated, Any, ClassVar, Literal, Self

from pydantic import (
    AfterValidator,
    FailFast,
    Field,
    model_validator,
)

from memberflow.membership.config.strict_model import StrictModel
from memberflow.membership.model.requested_change import Operation, RequestedChange
from memberflow.membership.model.status import ClusterStatus, Member
from memberflow.membership.model.verdicts import Check
from memberflow.membership.names import MAX_PEER_URLS, MemberName, Name, PeerUrl
from memberflow.membership.reasons.commands import format_command
from memberflow.payloads.force_help import FORCE_HELP
from memberflow.payloads.ids import change_id

# The maximum length, in characters, of the name of whoever requests or cancels a change.
MAX_REQUESTER_LENGTH = 200


def _require_printable(text: str) -> str:
    if not text.isprintable():
        raise ValueError("must not contain control characters")
    return text


def _deduplicate(urls: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(urls))


# Validation stops at the first invalid item, because a caller could send hundreds of thousands of them.
PeerUrls = Annotated[tuple[PeerUrl, ...], FailFast(), AfterValidator(_deduplicate)]

#: The description of the `clients_updated` field, which replace and apply requests share.
CLIENTS_UPDATED = "etcd's clients have the new endpoints; required if none of the healthy voters' hosts remains"


class Request(StrictModel):
    """The base class for change and apply requests."""

    cluster: Name = Field(description="name of the cluster in the workers' clusters file")
    requested_by: Annotated[str, AfterValidator(_require_printable)] = Field(
        "", max_length=MAX_REQUESTER_LENGTH, description="who requested the change, for the audit trail"
    )

    @property
    def summary(self) -> str:
        """A one-line description of the request, used as its title in the Temporal UI."""
        raise NotImplementedError

    @property
    def workflow_id(self) -> str:
        """The workflow ID. It is deterministic, so repeating a request yields the same ID."""
        raise NotImplementedError


class ChangeRequest(Request):
    """The base class for join, remove and replace requests."""

    operation: ClassVar[Operation]

    @property
    def leaving(self) -> str:
        """The name or ID of the old member, as given in the request. Empty for a join."""
        return ""

    @property
    def requested_change(self) -> RequestedChange:
        """The request as the rules see it."""
        return RequestedChange(self.operation)

    @property
    def subject(self) -> str:
        """The member in the workflow ID: the new member if there is one, otherwise the old member."""
        raise NotImplementedError

    @property
    def workflow_id(self) -> str:
        return change_id(self.cluster, self.operation, self.subject)

    @property
    def command(self) -> str:
        """The command line that makes this request. Its options are named after the fields."""
        fields = type(self).model_fields
        values = {name: getattr(self, name) for name in fields if name not in ("requested_by", "from_exec")}
        arguments = [values.pop(name, "") for name in ("cluster", "member", "old", "name")]
        peer_urls = values.pop("peer_urls", ())
        options = {name: value for name, value in values.items() if value != fields[name].default}
        return format_command(self.operation, *arguments, peer_url=peer_urls, **options)


class NewMemberRequest(ChangeRequest):
    """The base class for requests that add a member."""

    name: Name = Field(description="name of the new member (its ETCD_NAME)")
    peer_urls: PeerUrls = Field(
        min_length=1,
        max_length=MAX_PEER_URLS,
        description="peer URLs of the new member, as in --initial-advertise-peer-urls",
    )
    hold_before: Literal["promote"] | None = Field(
        None, description="wait for approval with `memberflow resume` before this step"
    )
    from_exec: bool = Field(
        default=False, description="set by `memberflow exec`, which cancels such a request once it no longer applies"
    )

    @property
    def subject(self) -> str:
        return self.name

    @property
    def requested_change(self) -> RequestedChange:
        return replace(super().requested_change, peer_urls=self.peer_urls, name=self.name)


class OldMemberRequest(ChangeRequest):
    """The base class for requests that remove a member."""

    force: bool = Field(default=False, description=FORCE_HELP)
    ignore_missing: bool = Field(default=False, description="treat a member that does not exist as already removed")

    @property
    def requested_change(self) -> RequestedChange:
        return replace(super().requested_change, old=self.leaving, force=self.force, ignore_missing=self.ignore_missing)

    @property
    def summary(self) -> str:
        return self.summary_for(self.leaving)

    def summary_for(self, old_member: str) -> str:
        """Return the summary, with `old_member` as the name of the member being removed."""
        raise NotImplementedError


class JoinRequest(NewMemberRequest):
    """Add a member to a cluster as a learner, and promote it to a voter once it has caught up."""

    operation: ClassVar[Operation] = "join"

    @property
    def summary(self) -> str:
        return f"Add {self.name} to {self.cluster}"


class RemoveRequest(OldMemberRequest):
    """Remove a member from a cluster. If it is the leader, leadership is transferred first."""

    operation: ClassVar[Operation] = "remove"

    member: MemberName = Field(description="name or hex ID of the member to remove")
    retiring: bool = Field(
        default=False,
        description="the member's machine is going away, so min_voters does not hold back a voter that has failed",
    )
    min_voters: int | None = Field(
        None, ge=1, description="with retiring, raises the policy's min_voters for this request; never lowers it"
    )

    @property
    def requested_change(self) -> RequestedChange:
        return replace(super().requested_change, retiring=self.retiring, min_voters=self.min_voters or 0)

    @property
    def command(self) -> str:
        if not self.retiring:
            return super().command
        return format_command("retire", self.cluster, self.member, min_voters=str(self.min_voters or ""))

    @model_validator(mode="after")
    def _require_retiring(self) -> Self:
        if self.min_voters and not self.retiring:
            raise ValueError("min_voters: applies only to a retirement; set retiring too, or omit it")
        return self

    def summary_for(self, old_member: str) -> str:
        return f"Remove {old_member} from {self.cluster}"

    @property
    def subject(self) -> str:
        return self.member

    @property
    def leaving(self) -> str:
        return self.member


class ReplaceRequest(NewMemberRequest, OldMemberRequest):
    """Replace an old member with a new one, holding the cluster lock for both steps."""

    operation: ClassVar[Operation] = "replace"

    old: MemberName = Field(
        description="name or hex ID of the old member; use the ID if the new member reuses its name or peer URLs"
    )
    order: Literal["auto", "add-first", "remove-first"] = Field(
        "auto", description="whether to add or remove first; auto adds first if the old member is healthy"
    )
    only_if_down: bool = Field(
        default=False,
        description="refuse unless the old member is down; checked again just before its removal, even with force",
    )
    clients_updated: bool = Field(default=False, description=CLIENTS_UPDATED)

    def summary_for(self, old_member: str) -> str:
        return f"Replace {old_member} with {self.name} in {self.cluster}"

    @property
    def leaving(self) -> str:
        return self.old

    @property
    def requested_change(self) -> RequestedChange:
        change = super().requested_change
        return replace(change, order=self.order, only_if_down=self.only_if_down, clients_updated=self.clients_updated)

    @model_validator(mode="after")
    def _reject_same_name(self) -> Self:
        if self.old == self.name:
            raise ValueError(
                f"old: {self.old!r} is also the new member's name; use the old member's ID from "
                f"`memberflow status {self.cluster}`, so that re-running the command cannot remove the new member"
            )
        return self


class PlanRequest(StrictModel):
    """Run the preflight checks for a change without performing it."""

    operation: Operation = Field(description="join, remove or replace")
    request: dict[str, Any] = Field(description="the request for that operation")
    revision_conflicts: tuple[tuple[str, str], ...] = Field(
        (), description="revision conflicts that earlier dry runs have proven, and that writes may since have hidden"
    )

    @model_validator(mode="after")
    def _validate_request(self) -> Self:
        REQUESTS[self.operation].model_validate(self.request)
        return self

    @classmethod
    def of(cls, change: ChangeRequest, revision_conflicts: tuple[tuple[str, str], ...] = ()) -> Self:
        """Return the request for the preflight of a change."""
        fields = change.model_dump(mode="json")
        return cls(operation=change.operation, request=fields, revision_conflicts=revision_conflicts)

    @property
    def change(self) -> ChangeRequest:
        return REQUESTS[self.operation].model_validate(self.request)


@dataclass(frozen=True)
class Plan:
    """The result of a dry run: the preflight checks of a change that has not been started."""

    cluster: str
    operation: str
    member: str
    checks: tuple[Check, ...]
    #: The status on which the checks were run.
    status: ClusterStatus
    #: The member that would be removed. None if it is absent or ambiguous, or if the change removes no member.
    old_member: Member | None = None


class InspectRequest(StrictModel):
    """Report the status of one cluster."""

    cluster: Name = Field(description="name of the cluster in the workers' clusters file")


class ProbeRequest(InspectRequest):
    """Run one status check for a caller that has to decide how a member may start."""

    peer_urls: PeerUrls = Field((), max_length=MAX_PEER_URLS, description="peer URLs of the machine that is booting")


class ListRequest(StrictModel):
    """List all clusters."""

    health_only: bool = Field(default=False, description="skip the checks of the workers' credentials and permissions")


REQUESTS: dict[str, type[ChangeRequest]] = {
    "join": JoinRequest,
    "remove": RemoveRequest,
    "replace": ReplaceRequest,
}
