"""The preflight of an apply: that of each planned change, and the checks that only a sequence of changes needs."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace

from memberflow.membership.model.requested_change import RequestedChange
from memberflow.membership.model.verdicts import Check, first_refusal
from memberflow.membership.preflight.checks import run_preflight
from memberflow.membership.preflight.facts import ClusterFacts, Facts
from memberflow.membership.rules.clients import check_clients
from memberflow.membership.rules.endpoints import check_endpoints_after_apply, check_new_members_reachable


def check_changes_together(cluster_facts: ClusterFacts, changes: Collection[RequestedChange]) -> Iterable[Check]:
    """Check what the changes add up to. A single change is covered by its own preflight."""
    if len(changes) < 2:
        return
    status = cluster_facts.status
    old_member_ids = {change.old for change in changes}
    new_peer_urls = [url for change in changes for url in change.peer_urls]
    clients_updated = any(change.clients_updated for change in changes)
    yield from check_new_members_reachable(
        status, [change.peer_urls for change in changes], cluster_facts.endpoints, cluster_facts.allow
    )
    yield from check_clients(status, old_member_ids, new_peer_urls, clients_updated=clients_updated)
    yield from check_endpoints_after_apply(status, cluster_facts.endpoints, old_member_ids)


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
            yield Check("list", replace(refusal, message=f"{description}: {refusal.message}"))
            return
