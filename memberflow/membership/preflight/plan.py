"""The preflight of an apply: that of each planned change, and the checks that only a sequence of changes needs."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import TypeVar

from memberflow.membership.model.requested_change import RequestedChange
from memberflow.membership.model.status import ClusterStatus
from memberflow.membership.model.verdicts import Check, StepContext, first_refusal
from memberflow.membership.preflight.checks import run_preflight
from memberflow.membership.preflight.facts import ClusterFacts, Facts
from memberflow.membership.reasons.commands import expand_options
from memberflow.membership.reasons.reason import Reason
from memberflow.membership.rules.clients import check_clients
from memberflow.membership.rules.endpoints import PlannedAdd, check_endpoints_after_apply, check_new_members_reachable
from memberflow.membership.rules.old_member import command_for
from memberflow.membership.rules.order import choose_order
from memberflow.membership.rules.peer_urls import check_addresses

ReasonT = TypeVar("ReasonT", bound=Reason)


def check_changes_together(
    cluster_facts: ClusterFacts, changes: Collection[RequestedChange], *, clients_updated: bool
) -> Iterable[Check]:
    """Check what the changes add up to. A single change is covered by its own preflight."""
    if len(changes) < 2:
        return
    status = cluster_facts.status
    old_member_ids = {change.old for change in changes}
    new_peer_urls = [url for change in changes for url in change.peer_urls]
    adds = [_planned_add(status, change) for change in changes]
    yield from check_new_members_reachable(status, adds, cluster_facts.endpoints, cluster_facts.allow)
    for change in changes:
        context = StepContext(cluster_facts.cluster, status.cluster_id, change.name, peer_urls=change.peer_urls)
        yield from check_addresses(status, context)
    yield from check_clients(status, old_member_ids, new_peer_urls, clients_updated=clients_updated)
    yield from check_endpoints_after_apply(status, cluster_facts.endpoints, old_member_ids)


def _planned_add(status: ClusterStatus, change: RequestedChange) -> PlannedAdd:
    old_member = status.member(change.old)
    removes_first = choose_order(status, old_member, change).order == "remove-first"
    return PlannedAdd(change.peer_urls, removed_first=old_member if removes_first else None)


def check_first_change(facts: Facts) -> tuple[Check, ...]:
    """Return all preflight checks of the first change, with hints for an operator who has run `apply`."""
    return tuple(
        Check(check.name, suggest_command(check.verdict, facts.cluster, facts.request, is_next=True))
        for check in run_preflight(facts)
    )


def check_each_change(first: Facts, changes: Mapping[str, RequestedChange]) -> Iterable[Check]:
    """
    Yield the refusal of the first change that would fail its preflight, so that an apply does not stop halfway.

    `changes` are in execution order, by description. `first` are the facts of the first. The others' are predicted.
    """
    facts = first
    for position, (description, change) in enumerate(changes.items()):
        if position > 0:
            facts = facts.predict_next(change)
        if refusal := first_refusal(run_preflight(facts)):
            refusal = suggest_command(refusal, facts.cluster, change, is_next=position == 0)
            yield Check("list", replace(refusal, message=f"{description}: {refusal.message}"))
            return


def suggest_command(reason: ReasonT, cluster: str, change: RequestedChange, *, is_next: bool) -> ReasonT:
    """
    Make a hint that suggests options such as --force, which `apply` lacks, suggest the whole command for the change.

    `is_next` is false if other planned changes have to be made before this one.
    """
    action = "run" if is_next else "make the preceding changes one by one and then run"
    command = command_for(cluster, change, change.old)
    return replace(reason, hint=expand_options(reason.hint, action, command))
