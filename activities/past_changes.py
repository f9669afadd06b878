"""The earlier changes of a cluster, by their outcomes, for as long as Temporal keeps them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterable
from dataclasses import dataclass, replace
from datetime import UTC, timedelta
from typing import TypeVar

from temporalio import activity
from temporalio.client import Client, WorkflowFailureError
from temporalio.service import RPCError

from activities.clusters_file import Clusters
from activities.temporal_client import TemporalClient
from memberflow.client.runs import Handle, Run, find, list_runs, lock_holder
from memberflow.membership.checks import Check
from memberflow.membership.cluster_identity import check_identity
from memberflow.membership.errors import ClusterUnreachable, WrongCluster
from memberflow.membership.etcd import Etcd
from memberflow.membership.model import ClusterStatus
from memberflow.membership.preflight import matches_member
from memberflow.membership.steps import PROMOTE, REMOVE
from memberflow.messages.activity_io import PreflightInput
from memberflow.messages.apply import CompareInput
from memberflow.messages.ids import WORKFLOW_TYPES, change_id_prefix, lock_id, operation_of, parse_change_id
from memberflow.messages.outcomes import SUCCESSES, Outcome, read_outcome

T = TypeVar("T")


async def last_outcome(client: Client, cluster: str) -> Outcome | None:
    """The outcome of the latest change of the cluster that went through."""
    last = await _last_with_turn(client, cluster)
    if last and last.status == "completed" and (outcome := await _outcome(client, last)):
        return outcome
    # The first row is nearly always enough.
    async for run in _changes(client, cluster, WORKFLOW_TYPES.values(), " AND ExecutionStatus = 'Completed'", page=5):
        if outcome := await _outcome(client, run):
            return outcome
    return None


def check_cluster_status(
    question: PreflightInput | CompareInput,
    clusters: Clusters,
    temporal: TemporalClient,
    instead: Callable[[ClusterStatus], str],
) -> tuple[Etcd, ClusterStatus, tuple[Check, ...]]:
    """
    A look for a change or an apply. The first one is refused where it shows another cluster than earlier changes saw.

    `instead`: as for `Temporal.ask`, from that look.
    """
    cluster = question.cluster
    if question.cluster_id:
        etcd = clusters.connect(cluster).expecting(question.cluster_id, question.voter_urls)
        return etcd, etcd.check_status(), ()
    etcd, status = find_cluster(cluster, clusters, temporal, lambda etcd: etcd.check_status())
    last = temporal.call_or_default(last_outcome(temporal.client, cluster), None, instead(status))
    # Where the clusters file has the cluster's ID, every look is checked against that.
    known = last.cluster_id if last and not clusters.cluster_id(cluster) else None
    if not (refused := check_identity(status, known or "")):
        clusters.record_cluster_id(cluster, status.cluster_id)
    return etcd, status, refused


def find_cluster(
    cluster: str, clusters: Clusters, temporal: TemporalClient, ask: Callable[[Etcd], T]
) -> tuple[Etcd, T]:
    """
    The client of a cluster, and the answer of `ask`. Raises a MemberflowError where the cluster gives none.

    Where the configured endpoints fail, it tries the voters' URLs that the last change has noted: every member in the
    clusters file may have been replaced since, or started anew as another cluster.
    """
    etcd = clusters.connect(cluster)
    try:
        return etcd, ask(etcd)
    except (ClusterUnreachable, WrongCluster):
        last = temporal.call_or_default(last_outcome(temporal.client, cluster), None)
        if last is None or not last.cluster_id:
            raise
        etcd = etcd.expecting(last.cluster_id, last.voter_urls)
        return etcd, ask(etcd)


@dataclass(frozen=True)
class EarlierRuns:
    """The work of the latest runs of one change. A run that was cancelled or ended from outside has no outcome."""

    #: The ID of the member that they removed, or may have removed. Empty: none.
    removed: str = ""
    #: The time of that removal, for a person.
    when: str = ""
    #: The ID of the member that they promoted, where no run has gone through since. Empty: none.
    promoted: str = ""


async def earlier_runs(client: Client, workflow_id: str, wanted: str, within: timedelta | None) -> EarlierRuns:
    """
    The work of the latest runs of this change, back to the last that went through.

    `wanted`: the member that leaves, by name or ID. A replacement by the same new member may have been for
    another one. `within`: only a removal that ended so long ago at most, by Temporal's clock.
    """
    found = EarlierRuns()
    async for run in _ended_runs(client, workflow_id, within):
        end = await _outcome(client, run)
        leaving = end and next((i for text, i in end.leaving.items() if matches_member(wanted, i, text)), "")
        if not end or not leaving:
            continue
        is_done = end.outcome in SUCCESSES
        if not found.removed and (is_done or REMOVE.name in end.attempts) and _is_within(run, within):
            closed = run.info.close_time.ToDatetime(UTC)
            found = replace(found, removed=leaving, when=f"on {closed:%Y-%m-%d at %H:%M} UTC")
        if is_done:
            break
        if PROMOTE.name in end.attempts:
            found = replace(found, promoted=end.member_id or "")
    return found


def _is_within(run: Run, time: timedelta | None) -> bool:
    """Whether a run ended so long ago at most. Always True without a `time`."""
    return time is None or activity.info().scheduled_time - run.info.close_time.ToDatetime(UTC) < time


async def _ended_runs(client: Client, workflow_id: str, within: timedelta | None) -> AsyncGenerator[Run]:
    """
    The ended runs of a change, the latest first.

    Temporal knows only a workflow's latest run by its ID, and that is the run that asks. The last run that had the turn
    is known by the turn, if no other change has had it since. It comes first here when it ended `within` that time:
    later runs found its work done. All others need Temporal's list, which may be late. This waits until the list has
    the run that asks. Nearly always it has the runs before then, too: only after it was away, some may come minutes
    later. The caller gives a deadline.
    """
    last = await _last_with_turn(client, parse_change_id(workflow_id)[0])
    if last and last.workflow_id == workflow_id and not last.is_open and _is_within(last, within):
        yield last
    asking = activity.info().workflow_run_id
    query = f"WorkflowId = '{workflow_id}' OR RunId = '{asking}'"
    while True:
        listed = [run async for run in list_runs(client, query, retry=False)]
        if asking in [run.run_id for run in listed]:
            break
        await asyncio.sleep(0.2)
    for run in listed:
        if run.workflow_id == workflow_id and not run.is_open:
            yield run


async def _last_with_turn(client: Client, cluster: str) -> Run | None:
    """The last change of the cluster that had its turn. Temporal knows it by the ID of the turn."""
    lock = await find(client, lock_id(cluster))
    return (
        await lock_holder(client, lock)
        if lock and operation_of(cluster, lock.info.parent_execution.workflow_id)
        else None
    )


def _changes(
    client: Client, cluster: str, types: Iterable[str], more: str = "", page: int = 1000
) -> AsyncGenerator[Run]:
    """The runs of the cluster's changes, the latest first."""
    names = ", ".join(f"'{name}'" for name in types)
    query = f"WorkflowId STARTS_WITH '{change_id_prefix(cluster)}' AND WorkflowType IN ({names}){more}"
    return list_runs(client, query, page, retry=False)


async def _outcome(client: Client, run: Run) -> Outcome | None:
    """The outcome of a run that has closed. None where it has none that this worker can read."""
    try:
        return read_outcome([await _handle(client, run).result(follow_runs=False)])
    except WorkflowFailureError as failure:
        return read_outcome(getattr(failure.cause, "details", ()))
    except RPCError:
        raise
    except Exception:  # noqa: BLE001  (a foreign worker may have returned anything, also with another key)
        return None


def _handle(client: Client, run: Run) -> Handle:
    return client.get_workflow_handle(run.workflow_id, run_id=run.run_id)
