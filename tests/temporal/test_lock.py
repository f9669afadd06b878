"""The turn, on a real Temporal server: one change at a time, whatever happens to the one that has it."""

from __future__ import annotations

import asyncio
import time
from uuid import uuid4

import pytest
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import DeleteWorkflowExecutionRequest, ResetWorkflowExecutionRequest
from temporalio.client import WorkflowFailureError

from memberflow.messages.ids import change_id
from memberflow.messages.lock import MUTATION_DEADLINE
from memberflow.messages.requests import JoinRequest
from support.fake_etcd.scenarios import (
    assert_cancelled,
    until,
    url,
    view,
    wait_for_stage,
    wait_until_queued,
    waiting_join,
)

WATCHED_FOR = 10.0


async def events(*handles) -> list[int]:
    return [(await handle.describe()).history_length for handle in handles]


async def test_a_join_takes_and_frees_the_turn(make_scenario):
    """Its turn closes with it."""
    made = make_scenario(3)
    made.auto_start_learner()
    join = await made.join()
    assert (await join.result()).outcome == "promoted"

    async def is_free():
        turn = await made.client.get_workflow_handle(made.lock_id).describe()
        return turn.status.name == "COMPLETED" and (await made.lock()).is_free

    await until(is_free, "the turn to be free", 5)


async def test_a_change_that_waits_in_line_costs_no_events(make_scenario):
    """One activity each, whose heartbeats are no events."""
    made = make_scenario(3)
    holder = await waiting_join(made)
    waiters = [await made.join(f"etcd-{n}") for n in range(10, 20)]
    await wait_until_queued(made, 10)
    before = await events(*waiters)
    await asyncio.sleep(WATCHED_FOR)
    assert await events(*waiters) == before
    assert {(await view(waiter)).waiting_for for waiter in waiters} == {"its turn"}
    for handle in (*waiters, holder):
        await handle.cancel()
    for handle in (*waiters, holder):
        await assert_cancelled(handle)
    assert made.applied == ["add", "remove"]


async def test_the_one_that_waits_longest_comes_first(make_scenario):
    """At one worker, the line has an order."""
    made = make_scenario(3)
    holder = await waiting_join(made)
    names = [f"etcd-{n}" for n in range(10, 16)]
    joins = []
    for count, name in enumerate(names, 1):
        joins.append(await made.join(name))
        await wait_until_queued(made, count)
    by_url = {url(name): name for name in names}
    made.cluster.on_added = lambda member: made.cluster.start(member.id, by_url[member.peer_urls[0]])
    await holder.cancel()
    for each in joins:
        assert (await each.result()).outcome == "promoted"
    assert [m.name for m in made.cluster.members.values()][-len(names) :] == names


async def test_a_change_that_is_cancelled_in_line_leaves_it_at_once(make_scenario):
    """While the one ahead goes on."""
    made = make_scenario(3)
    holder, waiter = await waiting_join(made), await made.join("etcd-10")
    await wait_until_queued(made, 1)
    await waiter.cancel()
    await asyncio.wait_for(assert_cancelled(waiter), 5)
    assert (await made.lock()).holder == holder.id
    await holder.cancel()
    await assert_cancelled(holder)


@pytest.mark.parametrize("end", ["terminated", "deleted", "reset"])
async def test_a_holder_that_is_ended_from_outside(make_scenario, end):
    """Its turn rests for as long as a call of it may arrive. Then the next one acts, and its learner is foreign."""
    made = make_scenario(3)
    holder, waiter = await waiting_join(made), await made.join("etcd-10")
    await wait_until_queued(made, 1)
    learner = made.added().id
    execution = WorkflowExecution(workflow_id=holder.id, run_id=holder.result_run_id)
    if end == "terminated":
        await holder.terminate()
    elif end == "deleted":
        request = DeleteWorkflowExecutionRequest(namespace="default", workflow_execution=execution)
        await made.client.workflow_service.delete_workflow_execution(request)
    else:
        reset = ResetWorkflowExecutionRequest(
            namespace="default", workflow_execution=execution, workflow_task_finish_event_id=4, request_id=str(uuid4())
        )
        await made.client.workflow_service.reset_workflow_execution(reset)

    async def learns_of_it():
        return learner in (await view(waiter)).waiting_for

    if end == "reset":
        again = made.client.get_workflow_handle(holder.id)
        await wait_for_stage(again, "sync")
        made.start_learner()
        made.auto_start_learner_as("etcd-10")
        assert (await again.result())["outcome"] == "promoted"
        ended = time.monotonic()
        assert (await waiter.result()).outcome == "promoted"
        assert time.monotonic() - ended > MUTATION_DEADLINE - 2, "an act of the first run may have been under way"
        return
    await until(learns_of_it, "the next join to wait for the slot", 60)
    assert made.applied == ["add"]
    remove = await made.client.start_workflow(
        "RemoveMember",
        {"cluster": made.name, "member": learner},
        id=change_id(made.name, "remove", learner),
        task_queue=made.queue,
    )
    made.auto_start_learner_as("etcd-10")
    assert (await remove.result())["outcome"] == "removed"
    assert (await waiter.result()).outcome == "promoted"


async def test_a_turn_that_was_terminated(make_scenario):
    """The holder's next act finds that it has lost the turn, and takes it again. Another one can't act meanwhile."""
    made = make_scenario(3)
    holder, waiter = await waiting_join(made), await made.join("etcd-10")
    await wait_until_queued(made, 1)
    await made.client.get_workflow_handle(made.lock_id).terminate()
    made.start_learner()
    made.auto_start_learner_as("etcd-10")
    assert (await holder.result()).outcome == "promoted"
    assert (await waiter.result()).outcome == "promoted"
    assert made.applied == ["add", "promote", "add", "promote"]


async def test_a_turn_that_was_terminated_before_a_rollback(make_scenario):
    """The removal of the learner needs the turn, and the join takes it once more."""
    made = make_scenario(3)
    holder = await waiting_join(made)
    await made.client.get_workflow_handle(made.lock_id).terminate()
    await holder.cancel()
    await assert_cancelled(holder)
    assert made.applied == ["add", "remove"]


async def test_a_turn_without_a_change_fails(make_scenario):
    """A stranger's would stop all changes."""
    made = make_scenario(3)
    turn = await made.client.start_workflow("ClusterLock", id=made.lock_id, task_queue=made.queue)
    with pytest.raises(WorkflowFailureError):
        await turn.result()


async def test_a_change_under_another_workflow_id_is_refused(temporal, fake_worker):
    """Its turn would be of another change."""
    request = JoinRequest(cluster="c", name="etcd-9", peer_urls=(url("etcd-9"),))
    handle = await temporal.start_workflow("JoinMember", request, id=f"mine-{uuid4()}", task_queue=fake_worker[1])
    with pytest.raises(WorkflowFailureError) as failed:
        await handle.result()
    cause = failed.value.cause
    assert (cause.type, "memberflow:c:join:etcd-9" in cause.message) == ("InvalidRequest", True)
