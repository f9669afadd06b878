"""Whether the `allow` table permits a change."""

from __future__ import annotations

from memberflow.membership.config.allow import (
    Allow,
)
from memberflow.membership.model.requested_change import RequestedChange
from memberflow.membership.model.verdicts import Check, Pass, Refuse
from memberflow.membership.reasons.failures import Failure

#: The hint for a request that the `allow` table forbids.
NOT_ALLOWED_HINT = "ask the operator of the workers to allow it under [clusters.NAME.allow] in their clusters file"


def refuse_if_not_allowed(allow: Allow, change: RequestedChange) -> Refuse | None:
    """Return the refusal for a change that is not allowed, or None if it is allowed."""
    if allow.operations is not None and change.operation not in allow.operations:
        return _refuse(f"the {change.operation} operation", f"allowed operations: {_format_list(allow.operations)}")
    if change.force and not allow.force:
        return _refuse("--force", "allow.force is false")
    for url in change.peer_urls:
        if not allow.allows_peer_urls([url]):
            return _refuse(f"peer URL {url}", f"allowed peer URLs: {_format_list(allow.peer_urls or ())}")
    return None


def check_allowed(allow: Allow, change: RequestedChange) -> tuple[Check, ...]:
    """Check a change against the `allow` table. Return no check if the table imposes no restrictions."""
    if refusal := refuse_if_not_allowed(allow, change):
        return (Check("allowed", refusal),)
    if allow == Allow():
        return ()
    return (Check("allowed", Pass("the workers' clusters file allows this change")),)


def _refuse(subject: str, restriction: str) -> Refuse:
    return Refuse(f"{subject} is not allowed for this cluster ({restriction})", NOT_ALLOWED_HINT, Failure.NOT_ALLOWED)


def _format_list(values: tuple[str, ...]) -> str:
    return ", ".join(values) or "none"
