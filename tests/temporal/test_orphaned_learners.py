"""A learner that a change left in the cluster, however it ended, is nobody's to the next one."""

from __future__ import annotations

import asyncio

import pytest
from apply_scenarios import start_apply, wait_for_child
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.enums.v1 import EventType
from temporalio.api.workflowservice.v1 import ResetWorkflowExecutionRequest

from memberflow.messages.lock import LockState
from memberflow.messages.requests import RemoveRequest
from support.fake_etcd.scenarios import (
    Scenario,
    assert_cancelled,
    failure,
    is_queued,
    until,
    view,
    wait_for_stage,
    wait_until_queued,
    waiting_join,
)


async def reset(made: Scenario, workflow_id: str, before: str = "", task: int = 0) -> None:
    """To this task, or to the one that scheduled the activity `before`: everything from there on runs again."""
    events = (await made.client.get_workflow_handle(workflow_id).fetch_history()).events
    tasks = [e.event_id for e in events if e.event_type == EventType.EVENT_TYPE_WORKFLOW_TASK_COMPLETED]
    scheduled = [e.activity_task_scheduled_event_attributes for e in events]
    by_activity = {s.activity_type.name: s.workflow_task_completed_event_id for s in reversed(scheduled)}
    request = ResetWorkflowExecutionRequest(
        namespace=made.client.namespace,
        workflow_execution=WorkflowExecution(workflow_id=workflow_id),
        workflow_task_finish_event_id=by_activity[before] if before else tasks[task],
        request_id="1",
    )
    await made.client.workflow_service.reset_workflow_execution(request)


@pytest.mark.parametrize("before", ["", "add_learner"])
async def test_a_change_that_was_reset_to_before_its_add(make_scenario, before):
    """It has its turn still, and finds a learner that is nobody's to it. That one stays, and its end says so."""
    made = make_scenario(3)
    join = await waiting_join(made)
    await reset(made, join.id, before)
    again = made.client.get_workflow_handle(join.id)
    await wait_for_stage(again, "sync")
    warned = any("was not added by this change" in warning for warning in (await view(again)).warnings)
    await again.cancel()
    _, end = await failure(again)
    assert (made.applied, warned, end.outcome) == (["add"], True, "failed")
    assert f"this change was reset, and {made.added().id} (not started) is in the cluster" in end.reason


async def test_a_change_that_was_reset_after_its_add(make_scenario):
    """It goes on, and its cancel takes the learner back."""
    made = make_scenario(3)
    join = await waiting_join(made)
    await reset(made, join.id, "wait_for_sync")
    again = made.client.get_workflow_handle(join.id)
    await wait_for_stage(again, "sync")
    await again.cancel()
    await assert_cancelled(again)
    assert made.applied == ["add", "remove"]


async def test_the_turn_of_a_change_that_was_reset_and_has_closed(make_scenario):
    """It has no holder. So an apply whose list is reached ends, and does not wait for that change."""
    made = make_scenario(3)
    join = await waiting_join(made)
    await reset(made, join.id, "wait_for_sync")
    made.start_learner()
    assert (await made.client.get_workflow_handle(join.id).result())["outcome"] == "promoted"
    assert await made.lock() == LockState(in_grace_period=True)
    apply = await start_apply(made, "etcd-1", "etcd-2", "etcd-3", "etcd-9")
    assert (await asyncio.wait_for(apply.result(), 30)).outcome == "no-changes"


async def test_a_cancel_of_an_apply_that_was_reset(make_scenario):
    """It reaches the change that runs, although the new run did not start that."""
    made = make_scenario(3)
    apply = await start_apply(made, "etcd-9", prune=False)
    join = made.client.get_workflow_handle(await wait_for_child(apply, "etcd-9"))
    await wait_for_stage(join, "sync")
    await reset(made, apply.id, task=-1)
    again = made.client.get_workflow_handle(apply.id)
    await again.cancel(reason="cancelled by alice")
    await asyncio.wait_for(assert_cancelled(again), 30)
    await assert_cancelled(join)
    assert ((await view(join)).end.reason, made.applied) == ("cancelled by alice", ["add", "remove"])


async def test_a_removal_leaves_the_learner_of_others_alone(make_scenario):
    """It needs no learner slot."""
    made = make_scenario(5)
    first = await waiting_join(made)
    removal = await made.start(RemoveRequest(cluster=made.name, member="etcd-3"))
    await wait_until_queued(made, 1)
    learner = made.added().id
    await first.terminate()
    end = await removal.result()
    assert (end.outcome, learner in made.cluster.members) == ("removed", True)
    assert any(learner in warning for warning in end.warnings)


async def test_cancelled_while_it_waits_for_a_turn_that_never_ends(make_scenario):
    """It ends."""
    made = make_scenario(3)
    squatter = await made.client.start_workflow("ClusterLock", id=made.lock_id, task_queue="nobody-polls")
    join = await made.join()

    await until(lambda: is_queued(join), "the join to wait")
    await join.cancel()
    await assert_cancelled(join)
    await squatter.terminate()
