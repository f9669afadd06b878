"""The table that `memberflow status` prints without a cluster name."""

from __future__ import annotations

import sys
from dataclasses import asdict
from enum import IntEnum, auto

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
from memberflow.client.temporal_errors import summarize_rpc_error
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.failures import Failure
from memberflow.payloads.ids import parse_change_id
from memberflow.payloads.inspection import ClusterList, ClusterSummary

_COLUMNS = ("CLUSTER", "HEALTHY VOTERS", "FAILURE TOLERANCE", "VERSION", "OPEN CHANGE")


class _Severity(IntEnum):
    """The order of the rows, worst first."""

    #: The cluster does not serve, has diverged, or is the wrong one.
    CRITICAL = auto()
    UNCHECKED = auto()
    DEGRADED = auto()
    WARNING = auto()
    HEALTHY = auto()


async def print_cluster_list(client: Client, listing: ClusterList) -> None:
    """Print one row per cluster, worst first, and then the most serious finding of each."""
    entries = sorted(listing.clusters, key=_sort_key)
    changes = await _open_changes(client, listing)
    clusters = [_to_json(entry, changes[entry.cluster]) for entry in entries]
    if print_structured({"clusters": clusters}, names=[entry.cluster for entry in listing.clusters]):
        return
    rows = [[entry.cluster, *_health_cells(entry), _describe_changes(changes[entry.cluster])] for entry in entries]
    print(*format_table(_COLUMNS, rows, terminal_width(sys.stdout)), sep="\n")
    if affected := [entry for entry in entries if entry.problem or entry.warnings]:
        print()
        for entry in affected:
            finding = entry.problem or entry.warnings[0]
            print_stdout(f"Warning: {entry.cluster}: {finding.message}.", 2)
        print_hint(f"show a cluster's details: `memberflow status {affected[0].cluster}`", to_stdout=True)


def _to_json(entry: ClusterSummary, changes: list[str]) -> dict[str, object]:
    return {
        "cluster": entry.cluster,
        "health": asdict(entry.health) if entry.health else None,
        "lacks_quorum": entry.lacks_quorum,
        "changes": changes,
        "warnings": [reason_to_json(warning) for warning in entry.warnings],
        "problem": reason_to_json(entry.problem) if entry.problem else None,
    }


def _sort_key(entry: ClusterSummary) -> tuple[_Severity, int, str]:
    """Sort by severity, then by failure tolerance with an unknown one first, and then by name."""
    tolerance = entry.health.failure_tolerance if entry.health else -1
    return (_severity(entry), tolerance, entry.cluster)


def _severity(entry: ClusterSummary) -> _Severity:
    health = entry.health
    if not health:
        return _Severity.CRITICAL if _known_outage(entry) else _Severity.UNCHECKED
    codes = {warning.code for warning in entry.warnings}
    if not entry.leader or health.rejects_writes or Code.VOTERS_DIVERGED in codes:
        return _Severity.CRITICAL
    if health.healthy_voters < health.voters or Code.PEERS_DISCONNECTED in codes or Code.BELOW_MIN_VOTERS in codes:
        return _Severity.DEGRADED
    return _Severity.WARNING if entry.problem or entry.warnings else _Severity.HEALTHY


def _known_outage(entry: ClusterSummary) -> str:
    if entry.problem and entry.problem.code == Failure.WRONG_CLUSTER:
        return "wrong cluster"
    return "no quorum" if entry.lacks_quorum else ""


def _health_cells(entry: ClusterSummary) -> tuple[str, str, str]:
    health = entry.health
    if not health:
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
    first, *others = workflow_ids
    _, operation, member = parse_change_id(first)
    text = f"{operation} {member}".rstrip()  # an apply has no member
    return f"{text} (+{len(others)})" if others else text
