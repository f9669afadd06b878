"""The table that `memberflow status` prints without a cluster name."""

from __future__ import annotations

import sys
from dataclasses import asdict

from temporalio.client import Client
from temporalio.service import RPCError

from memberflow.cli.terminal import (
    format_table,
    print_hint,
    print_stderr,
    print_stdout,
    print_structured,
    reason_to_json,
    terminal_width,
)
from memberflow.client.changes import list_visible_open_changes
from memberflow.client.errors import summarize_rpc_error
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.failures import Failure
from memberflow.payloads.ids import parse_change_id
from memberflow.payloads.inspection import ClusterList, Reachability

_COLUMNS = ("CLUSTER", "HEALTHY VOTERS", "FAILURE TOLERANCE", "VERSION", "OPEN CHANGE")


async def print_cluster_list(client: Client, listing: ClusterList) -> None:
    """Print one row per cluster, worst first, and then the most serious finding of each."""
    entries, changes = sorted(listing.clusters, key=_severity), await _open_changes(client, listing)
    clusters = [_to_json(entry, changes[entry.cluster]) for entry in entries]
    if print_structured({"clusters": clusters}, names=[e.cluster for e in listing.clusters]):
        return
    rows = [[entry.cluster, *_health_cells(entry), _describe_changes(changes[entry.cluster])] for entry in entries]
    print(*format_table(_COLUMNS, rows, terminal_width(sys.stdout)), sep="\n")
    if affected := [entry for entry in entries if entry.problem or entry.warnings]:
        print()
        for entry in affected:
            print_stdout(f"Warning: {entry.cluster}: {(entry.problem or entry.warnings[0]).message}.", 2)
        print_hint(f"show a cluster's details: `memberflow status {affected[0].cluster}`", to_stdout=True)


def _to_json(entry: Reachability, changes: list[str]) -> dict[str, object]:
    return {
        "cluster": entry.cluster,
        "health": asdict(entry.health) if entry.health else None,
        "lacks_quorum": entry.lacks_quorum,
        "changes": changes,
        "warnings": [reason_to_json(warning) for warning in entry.warnings],
        "problem": reason_to_json(entry.problem) if entry.problem else None,
    }


def _severity(entry: Reachability) -> tuple[object, ...]:
    """Sort first the clusters that do not serve or are the wrong one, then the unchecked, then the degraded ones."""
    if not (health := entry.health):
        return (0 if _known_outage(entry) else 1, -1, entry.cluster)
    is_critical = (
        not entry.leader or health.rejects_writes or any(w.code == Code.VOTERS_DIVERGED for w in entry.warnings)
    )
    is_degraded = health.healthy_voters < health.voters or any(
        w.code in (Code.PEERS_DISCONNECTED, Code.BELOW_MIN_VOTERS) for w in entry.warnings
    )
    rank = 0 if is_critical else 2 if is_degraded else 3 if entry.problem or entry.warnings else 4
    return (rank, health.failure_tolerance, entry.cluster)


def _known_outage(entry: Reachability) -> str:
    if entry.problem and entry.problem.code == Failure.WRONG_CLUSTER:
        return "wrong cluster"
    return "no quorum" if entry.lacks_quorum else ""


def _health_cells(entry: Reachability) -> tuple[str, str, str]:
    if not (health := entry.health):
        return (_known_outage(entry) or "unknown", "-", "-")
    versions = ", ".join(health.versions) or "-"
    if not entry.leader:
        return ("no leader", "-", versions)
    condition = ", rejecting writes" if health.rejects_writes else ""
    return (f"{health.healthy_voters}/{health.voters}{condition}", str(health.failure_tolerance), versions)


async def _open_changes(client: Client, listing: ClusterList) -> dict[str, list[str]]:
    """Return the workflow IDs of each cluster's open changes: the lock holder, then the others, oldest first."""
    changes = {entry.cluster: [entry.lock_holder] if entry.lock_holder else [] for entry in listing.clusters}
    try:
        runs = await list_visible_open_changes(client)
    except RPCError as error:
        print_stderr(
            f"Warning: some open changes may be missing, as Temporal cannot list them: {summarize_rpc_error(error)}"
        )
        return changes
    for run in reversed(runs):
        known = changes.get(parse_change_id(run.workflow_id).cluster)
        if known is not None and run.workflow_id not in known:
            known.append(run.workflow_id)
    return changes


def _describe_changes(workflow_ids: list[str]) -> str:
    if not workflow_ids:
        return "-"
    first = " ".join(parse_change_id(workflow_ids[0])[1:]).strip()
    return f"{first} (+{len(workflow_ids) - 1})" if workflow_ids[1:] else first
