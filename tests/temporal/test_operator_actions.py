"""What an operator does to a workflow, and what crosses the way of a change: nobody waits for ever or is told a lie."""

from __future__ import annotations

import asyncio
import time
from uuid import uuid4

import pytest
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import PauseWorkflowExecutionRequest, ResetWorkflowExecutionRequest

from memberflow.client.change_status import read_change_status
from memberflow.messages.apply import ApplyRequest
from memberflow.messages.lock import MUTATION_DEADLINE
from memberflow.messages.outcomes import Outcome
from memberflow.messages.requests import RemoveRequest
from support.fake_etcd.faulty import FakeFault
from support.fake_etcd.scenarios import (
    LOOSE,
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


async def reset(made: Scenario, workflow_id: str) -> None:
    """To its first task, as a batch reset of a queue does it."""
    request = ResetWorkflowExecutionRequest(
        namespace="default",
        workflow_execution=WorkflowExecution(workflow_id=workflow_id),
        workflow_task_finish_event_id=4,
        request_id=str(uuid4()),
    )
    await made.client.workflow_service.reset_workflow_execution(request)


async def pause(made: Scenario, workflow_id: str) -> None:
    """No worker gets its tasks from now on, as where all workers of its version have gone."""
    request = PauseWorkflowExecutionRequest(namespace="default", workflow_id=workflow_id, request_id=str(uuid4()))
    await made.client.workflow_service.pause_workflow_execution(request)


async def test_a_turn_that_was_reset(make_scenario):
    """Its change goes on, and the next one has its turn after it."""
    made = make_scenario(3)
    holder, waiter = await waiting_join(made), await made.join("etcd-10")
    await wait_until_queued(made, 1)
    await reset(made, made.lock_id)
    made.start_learner()
    made.auto_start_learner_as("etcd-10")
    assert (await holder.result()).outcome == "promoted"
    assert (await asyncio.wait_for(waiter.result(), 60)).outcome == "promoted"


async def test_a_turn_that_is_paused(make_scenario):
    """It is called so. After the last act of its change, the change that waits ends it."""
    made = make_scenario(3)
    holder, waiter = await waiting_join(made), await made.join("etcd-10")
    await wait_until_queued(made, 1)
    await pause(made, made.lock_id)

    async def told():
        return "is paused in Temporal" in (await read_change_status(made.client, waiter)).waiting_for

    await until(told, "the next join to say that the turn is paused", 60)
    made.start_learner()
    made.auto_start_learner_as("etcd-10")
    assert (await holder.result()).outcome == "promoted"
    ended = time.monotonic()
    assert (await asyncio.wait_for(waiter.result(), 90)).outcome == "promoted"
    assert time.monotonic() - ended > MUTATION_DEADLINE


async def test_a_learner_that_starts_under_another_name(make_scenario):
    """Its worker died with the answer to the add. The learner has the address of this add, so it goes with the join."""
    made = make_scenario(3, (FakeFault("add_learner", 1, "crash after"),))
    made.auto_start_learner_as("another-name")
    assert (await (await made.join()).result()).outcome == "promoted"


async def test_a_learner_under_another_name_is_taken_back(make_scenario):
    """The same, where the join is cancelled."""
    made = make_scenario(
        3, (FakeFault("add_learner", 1, "crash after"), FakeFault("promote", None, "connection refused"))
    )
    made.auto_start_learner_as("another-name")
    join = await made.join()
    await wait_for_stage(join, "promote")
    await join.cancel()
    await assert_cancelled(join)
    assert made.applied == ["add", "remove"]


async def test_a_voter_whose_removal_waits_is_not_called_joined(make_scenario):
    """It would be gone a moment later. The refusal says how to keep it."""
    made = make_scenario(4, **LOOSE)
    holder = await waiting_join(made)
    removal = await made.start(RemoveRequest(cluster=made.name, member="etcd-3"))
    await wait_until_queued(made, 1)
    at = made.member("etcd-3").peer_urls[0]
    error, end = await failure(await made.join("etcd-3", at=at))
    assert (error, end.outcome) == ("BeingRemoved", "refused")
    assert end.hint == f"`memberflow cancel {made.name} etcd-3` keeps the member"
    for change in (removal, holder):
        await change.cancel()
        await assert_cancelled(change)
    assert (await (await made.join("etcd-3", at=at)).result()).outcome == "already-voter"


async def test_an_apply_waits_for_the_removal_of_a_listed_member(make_scenario):
    """Then it brings the member back, since the list has it."""
    made = make_scenario(4, **LOOSE)
    holder = await waiting_join(made)
    removal = await made.start(RemoveRequest(cluster=made.name, member="etcd-3"))
    await wait_until_queued(made, 1)
    members = [{"name": m.name, "peer_urls": m.peer_urls} for m in made.cluster.members.values() if not m.is_learner]
    request = ApplyRequest.model_validate({"cluster": made.name, "members": members})
    apply = await made.client.start_workflow("ApplyMembers", request, id=request.workflow_id, task_queue=made.queue)

    async def told():
        return "the removal of etcd-3" in (await view(apply)).waiting_for

    await until(told, "the apply to wait for the removal")
    made.auto_start_learner_as("etcd-3")
    await holder.cancel()
    await assert_cancelled(holder)
    assert (await removal.result()).outcome == "removed"
    assert (await apply.result())["outcome"] == "applied"
    assert made.member("etcd-3")


async def test_a_change_that_was_reset_while_a_frozen_member_had_its_call(make_scenario):
    """The new run knows nothing of the call. So it waits until the voters were heard, also when it is cancelled."""
    made = make_scenario(3, (FakeFault("remove", 1, "recipient freezes"),), **LOOSE)
    made.etcd.auto_thaw = False
    removal = await made.start(RemoveRequest(cluster=made.name, member="etcd-3"))
    await asyncio.to_thread(made.etcd.frozen.wait)
    await reset(made, removal.id)
    again = made.client.get_workflow_handle(removal.id)
    await again.cancel()

    async def waits_for_voters() -> bool:
        return "to be heard" in (await view(again)).waiting_for

    await until(waits_for_voters, "the change to wait for the frozen member")
    made.cluster.revive(next(m.id for m in made.cluster.members.values() if m.frozen))
    error, end = await failure(again)
    assert (error, end.outcome, end.voters) == ("WasReset", "failed", ("etcd-1", "etcd-2"))
    assert "this change was reset, and etcd-3 is not in the cluster" in end.reason


async def test_a_replacement_that_was_reset_in_its_second_half_and_cancelled(make_scenario):
    """The new run finds both halves done."""
    made = make_scenario(3, (FakeFault("remove", 1, "recipient freezes"),), **LOOSE)
    made.auto_start_learner()
    replacement = await made.replace()
    await asyncio.to_thread(made.etcd.frozen.wait)
    await reset(made, replacement.id)
    again = made.client.get_workflow_handle(replacement.id)
    await again.cancel()
    _, end = await failure(again)
    assert end.reason.endswith(" is in the cluster and etcd-3 is not in the cluster"), end


async def test_a_cancel_in_line_ends_at_once_though_the_cluster_is_out_of_reach(make_scenario):
    """Nothing was sent, so there is nothing to wait for."""
    made = make_scenario(3)
    squatter = await made.client.start_workflow("ClusterLock", id=made.lock_id, task_queue="nobody-polls")
    join = await made.join()
    await until(lambda: is_queued(join), "the join to wait")

    made.etcd.unreachable.set()
    await join.cancel()
    await asyncio.wait_for(assert_cancelled(join), 10)
    await squatter.terminate()


@pytest.mark.parametrize("kind", ["remove", "apply"])
async def test_a_removal_that_nobody_expects_any_more(make_scenario, kind):
    """The cluster was out of reach, and the operator went home. Days later, no voter goes. A join would go on."""
    made = make_scenario(4, **LOOSE, change_timeout="2s")
    made.etcd.unreachable.set()
    if kind == "remove":
        change = await made.start(RemoveRequest(cluster=made.name, member="etcd-3"))
    else:
        members = [{"name": m.name, "peer_urls": m.peer_urls} for m in made.cluster.members.values()][:3]
        request = ApplyRequest.model_validate({"cluster": made.name, "members": members, "prune": True})
        change = await made.client.start_workflow(
            "ApplyMembers", request, id=request.workflow_id, task_queue=made.queue, result_type=Outcome
        )
    join = await made.join()
    await asyncio.sleep(3)  # longer than a change may take
    made.auto_start_learner()
    made.etcd.unreachable.clear()
    error, end = await failure(change)
    assert (error, end.outcome, made.cluster.removed) == ("Expired", "refused", set())
    assert end.reason.startswith("it was asked for on 20")
    assert (await join.result()).outcome == "promoted"
