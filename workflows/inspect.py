"""The questions of `plan`, `status` and `doctor`, answered by the workers that can reach the clusters."""

from __future__ import annotations

import asyncio
from dataclasses import replace

from temporalio import workflow
from temporalio.common import RawValue

from activities.apply import ApplyActivities
from activities.credentials import CredentialChecks
from activities.preflight import Preflights
from activities.status_checks import StatusChecks
from memberflow.membership.checks import Check, check_cluster, check_configured_endpoints, warnings
from memberflow.membership.verdicts import Wait
from memberflow.messages.activity_io import InspectInput, PreflightInput, PreflightResult
from memberflow.messages.apply import ApplyPlan, ApplyRequest, CompareInput
from memberflow.messages.ids import describe_change
from memberflow.messages.inspection import ClusterList, CredentialFindings, Inspection, Reachability
from memberflow.messages.lock import LockState
from memberflow.messages.requests import InspectRequest, Plan, PlanRequest
from workflows.activity_options import CONFIG_READ, INSPECTION, PLAN
from workflows.arguments import NOTHING, parse
from workflows.run_activity import Stop, load_cluster_config, run


async def _queue_of(cluster: str) -> str:
    """The task queue of the workers that reach the cluster."""
    return (await load_cluster_config(cluster)).task_queue


@workflow.defn
class PlanChange:
    """The preflight of a change at this moment. It changes nothing."""

    @workflow.run
    async def run(self, question: RawValue = NOTHING) -> Plan:
        plan = parse(PlanRequest, question)
        request = plan.change
        asked, what = PreflightInput(plan, request.workflow_id), f"look at {request.cluster}"
        queue = await _queue_of(request.cluster)
        found: PreflightResult = await run(Preflights.run_preflight, asked, PLAN, what, queue)
        checks = (*found.checks, *_check_turn(request.cluster, found.lock))
        return Plan(request.cluster, plan.operation, request.subject, checks)


def _check_turn(cluster: str, lock: LockState) -> tuple[Check, ...]:
    hint = f"`memberflow status {cluster}` shows why"
    return (Check("lock", Wait(f"behind {describe_change(lock.holder)}", hint)),) if lock.holder else ()


@workflow.defn
class PlanApply:
    """The changes that an apply would make, as things are at this moment. It changes nothing."""

    @workflow.run
    async def run(self, question: RawValue = NOTHING) -> ApplyPlan:
        request = parse(ApplyRequest, question)
        name = request.cluster
        queue = await _queue_of(name)
        found = await run(ApplyActivities.compare_members, CompareInput(request), PLAN, f"look at {name}", queue)
        wait = [Check("now", Wait(found.waiting_for))] if found.waiting_for else []
        return ApplyPlan(name, found.steps, (*found.checks, *wait))


@workflow.defn
class InspectCluster:
    """One look at a cluster, and whose turn it is to change it."""

    @workflow.run
    async def run(self, question: RawValue = NOTHING) -> Inspection:
        name = parse(InspectRequest, question).cluster
        queue = await _queue_of(name)
        look = run(StatusChecks.inspect_cluster, InspectInput(name), INSPECTION, f"look at {name}", queue)
        found, files = await asyncio.gather(look, _findings(name, queue))
        return replace(found, warnings=(*files.warnings, *found.warnings))


@workflow.defn
class ListClusters:
    """The clusters in the workers' file, and whether a worker reaches each."""

    @workflow.run
    async def run(self) -> ClusterList:
        asked = workflow.time()
        try:
            known = await run(StatusChecks.list_clusters, None, CONFIG_READ, "read the clusters file")
        except Stop as stop:
            return ClusterList(problem=stop.reason.message, asked=asked)
        return ClusterList(tuple(await asyncio.gather(*(_reach(cluster) for cluster in known))), asked=asked)


async def _reach(cluster: Reachability) -> Reachability:
    if not cluster.task_queue:
        return cluster
    name, queue = cluster.cluster, cluster.task_queue
    files = await _findings(name, queue)
    told = (*cluster.warnings, *files.warnings)
    cluster = replace(cluster, certificate_days=files.certificate_days, warnings=told)
    try:
        status = (
            await run(StatusChecks.inspect_cluster, InspectInput(name), INSPECTION, f"look at {name}", queue)
        ).status
        refusal = await run(StatusChecks.check_access, InspectInput(name), INSPECTION, f"may {name} be changed?", queue)
    except Stop as stop:
        return replace(cluster, problem=stop.reason)
    if refusal:
        return replace(cluster, problem=refusal)
    told = (*told, *warnings((*check_cluster(status), *check_configured_endpoints(status, cluster.endpoints))))
    found = replace(cluster, members=len(status.members), leader=status.leader, cluster_id=status.cluster_id)
    return replace(found, warnings=told)


async def _findings(cluster: str, queue: str) -> CredentialFindings:
    """The findings of the worker at the cluster's site about its own files. Empty where it does not answer."""
    try:
        return await run(
            CredentialChecks.check_credentials, cluster, INSPECTION, f"check the certificates of {cluster}", queue
        )
    except Stop:
        return CredentialFindings()  # the look fails for the same reason, and says so
