"""The outcome of a change. The field comments are user documentation: `docs/reference.md` is generated from them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Literal, Protocol

from pydantic import BaseModel, ConfigDict, ValidationError

from memberflow.membership.reasons.reason import Reason
from memberflow.payloads.compatibility import read_payload

OutcomeKind = Literal[
    "promoted",
    "already-voter",
    "removed",
    "already-removed",
    "replaced",
    "applied",
    "no-changes",
    "started",
    "added",
    "rolled-back",
    "cancelled",
    "refused",
    "failed",
    "unknown",  # an outcome of a newer worker
]
#: The outcomes of a successful change.
SUCCESSES = frozenset({"promoted", "already-voter", "removed", "already-removed", "replaced", "applied", "no-changes"})
#: The fields that only memberflow itself reads. The CLI's output and the reference omit them.
INTERNAL_FIELDS = {
    "leaving",
    "previous_voter_urls",
    "voters_before",
    "learner_ids",
    "change_warnings",
    "cluster_warnings",
}


class Outcome(BaseModel):
    """
    The result of a change, or its current state if the caller stopped waiting before it finished.

    Unknown fields are ignored, because a newer version may add some.
    """

    model_config = ConfigDict(frozen=True, extra="ignore")

    #: The name of the cluster in the clusters file.
    cluster: str
    #: The name of the new member. For a removal, the name or ID given in the request. Empty for an apply.
    member: str
    #: The ID of that member, in hex. Null if it was never determined.
    member_id: str | None = None
    #: The [result of the change](#values-of-outcome), or its current state if it is still running.
    outcome: OutcomeKind
    #: The names of the voters (IDs for unnamed ones) as of the last status check. Empty if there was no status check.
    voters: tuple[str, ...] = ()
    #: The client URLs that the voters advertise. Workers fall back to them if all configured endpoints are gone.
    voter_urls: tuple[str, ...] = ()
    #: The same as of the first status check, or before an earlier run removed the old member.
    previous_voter_urls: tuple[str, ...] = ()
    #: The number of requests sent to etcd for each step, such as `add` or `promote`. Empty for an apply.
    attempts: dict[str, int] = {}
    #: The duration of each finished stage in seconds. Once the workflow has ended, `total` is the overall duration.
    seconds: dict[str, float] = {}
    #: The etcd cluster ID, in hex. Null if the change ended before its first status check.
    cluster_id: str | None = None
    #: The Temporal workflow ID.
    workflow_id: str
    #: The Temporal run ID. Empty if `apply` has returned without starting its workflow. The fields that
    #: describe the cluster are then null or empty.
    run_id: str
    #: Whether the members confirmed the change. Null if verification was not attempted, and for an apply.
    verified: bool | None = None
    #: The [failure code](#failure-codes). Null on success, and while the change is running.
    failure: str | None = None
    #: A message that explains why the change did not succeed, or what it is waiting for. Null on success.
    reason: str | None = None
    #: What to do next. Null if no action is needed.
    hint: str | None = None
    #: A description of each request that may still take effect. Empty unless `failure` is `InDoubt`.
    in_doubt: tuple[str, ...] = ()
    #: The warnings raised during the change.
    warnings: tuple[str, ...] = ()
    #: The reason code of each warning, in the same order.
    warning_codes: tuple[str, ...] = ()
    #: The reason code of the wait that `reason` describes, while the change is still running. Otherwise null.
    wait_code: str | None = None
    #: By when the new member has to start, in ISO 8601, while the change is waiting for that. Otherwise null.
    start_deadline: str | None = None
    #: The name of the member that is removed or replaced, or its ID if it has no name. Null for a join or an apply.
    #: A replacement that is running or was terminated may lack it until its preflight has found that member.
    old_member: str | None = None
    #: How many voters can fail without losing quorum, as of the last status check. -1 if the voters that are known to
    #: be live are not a quorum. Null if there was no status check.
    failure_tolerance: int | None = None
    #: Maps the old member's name or ID, as given in the request, to its member ID. Empty if no member is removed.
    leaving: dict[str, str] = {}
    #: The number of voters before the new member was promoted. 0 if the change ended before its first status check.
    voters_before: int = 0
    #: For an apply, a description of each completed change.
    changes: tuple[str, ...] = ()
    #: The IDs of the members that the change last knew to be learners. Empty for an apply.
    learner_ids: tuple[str, ...] = ()
    #: The two parts of `warnings`: those about the change, and those about the cluster as of the last status check.
    change_warnings: tuple[Reason, ...] = ()
    cluster_warnings: tuple[Reason, ...] = ()

    @property
    def failure_reason(self) -> Reason:
        """The `reason`, `hint` and `failure` fields as a `Reason`. Its fields are empty on success."""
        return Reason(self.reason or "", self.hint or "", self.failure or "")

    @property
    def was_already_replaced(self) -> bool:
        """Whether this is a replacement that sent no request, because an earlier run had done everything."""
        return self.outcome == "replaced" and not self.attempts


class ClusterFields(Protocol):
    """What an outcome, a view or a comparison says about the cluster, as of its last status check."""

    @property
    def cluster_id(self) -> str | None: ...
    @property
    def voters(self) -> tuple[str, ...]: ...
    @property
    def voter_urls(self) -> tuple[str, ...]: ...
    @property
    def failure_tolerance(self) -> int | None: ...


def cluster_fields(source: ClusterFields) -> dict[str, Any]:
    """Return the fields of an outcome or a view that describe the cluster. Empty if `source` had no status check."""
    if not source.cluster_id:
        return {}
    return {
        "cluster_id": source.cluster_id,
        "voters": source.voters,
        "voter_urls": source.voter_urls,
        "failure_tolerance": source.failure_tolerance,
    }


def failure_fields(reason: Reason | None) -> dict[str, Any]:
    """Return the `failure`, `reason` and `hint` fields of an outcome. `reason` is None if the change succeeded."""
    return {"failure": reason.code, "reason": reason.message, "hint": reason.hint or None} if reason else {}


def warning_fields(warnings: Sequence[Reason]) -> dict[str, Any]:
    """Return the `warnings` and `warning_codes` fields of an outcome. Each message is followed by its hint."""
    messages = (f"{w.message}. Next: {w.hint}" if w.hint else w.message for w in warnings)
    return {"warnings": tuple(messages), "warning_codes": tuple(w.code for w in warnings)}


def read_outcome(details: Sequence[object]) -> Outcome | None:
    """Extract the outcome from a workflow failure's details. Return None if it is missing or cannot be parsed."""
    try:
        return read_payload(Outcome, details[0]) if details else None
    except ValidationError:
        return None
