"""The client's commands read the responses of a worker that has fields and values of a later version."""

from __future__ import annotations

from dataclasses import replace
from typing import Any
from uuid import uuid4

import pytest
from temporalio import workflow
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from memberflow.client.change_status import read_change_status
from memberflow.client.inspect import fetch_apply_plan, probe
from memberflow.payloads.apply import ApplyRequest
from memberflow.payloads.ids import change_id
from memberflow.settings import read_settings


@workflow.defn(name="ProbeCluster")
class NewerProbe:
    @workflow.run
    async def run(self, _: Any) -> Any:
        return {"policy": {"min_voters": 5, "max_voters": 7}}


@workflow.defn(name="PlanApply")
class NewerPlan:
    @workflow.run
    async def run(self, _: Any) -> Any:
        step = {"operation": "demote", "member": "a1", "old": "", "what": "Demote etcd-1"}
        check = {"name": "zones", "verdict": {"kind": "advise", "message": "spread the voters", "code": "OneZone"}}
        return {"cluster": "prod", "steps": [step], "checks": [check]}


@workflow.defn(name="JoinMember")
class NewerJoin:
    @workflow.run
    async def run(self) -> None:
        await workflow.wait_condition(lambda: False)

    @workflow.query
    def progress(self) -> Any:
        return {"summary": "Add etcd-4", "stage": "warm-up", "waiting_for": "the cache"}


@pytest.fixture
async def settings(temporal):
    """Run the newer worker, and yield the settings of a client that uses it."""
    queue, workflows = f"newer-{uuid4()}", [NewerProbe, NewerPlan, NewerJoin]
    async with Worker(temporal, task_queue=queue, workflows=workflows, workflow_runner=UnsandboxedWorkflowRunner()):
        yield replace(read_settings(), task_queue=queue)


async def test_probe_with_unknown_policy_key_can_be_read(temporal, settings):
    assert (await probe(temporal, settings, "prod")).policy.min_voters == 5


async def test_plan_with_unknown_operation_and_verdict_can_be_read(temporal, settings):
    request = ApplyRequest.model_validate({"cluster": "prod", "members": [{"name": "n", "peer_urls": ["http://a:1"]}]})
    plan = await fetch_apply_plan(temporal, settings, request)
    assert [(step.operation, step.what) for step in plan.steps] == [("unknown", "Demote etcd-1")]
    assert [(check.verdict.kind, check.verdict.message) for check in plan.checks] == [("unknown", "spread the voters")]


async def test_change_in_unknown_stage_can_be_followed(temporal, settings):
    workflow_id = change_id(f"c-{uuid4()}", "join", "etcd-4")
    join = await temporal.start_workflow(NewerJoin.run, id=workflow_id, task_queue=settings.task_queue)
    await join.query("progress")  # waits for the first workflow task
    status = await read_change_status(temporal, join)
    await join.terminate()
    assert status.view.stage == "unknown"
    assert status.waiting_for == "the cache"
