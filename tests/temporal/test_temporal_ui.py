"""What Temporal's UI shows of a change and of the turns."""

from __future__ import annotations

import asyncio
from uuid import uuid4

import pytest
from temporalio.api.sdk.v1 import WorkflowMetadata
from temporalio.client import WorkflowFailureError

from memberflow.membership.policy import Policy
from memberflow.messages.ids import change_id
from memberflow.messages.requests import JoinRequest, RemoveRequest
from support.fake_etcd.cluster import FakeCluster
from support.fake_etcd.scenarios import assert_cancelled, until, wait_for_stage
from support.faults.throttle import Throttle


async def details(handle):
    """The text on the page of a workflow."""
    told = await handle.query("__temporal_workflow_metadata", result_type=WorkflowMetadata)
    return told.current_details


async def test_a_refusal_reads_as_its_reason_and_the_next_step(make_scenario):
    """Not as a Python stack trace with the paths of the worker's machine."""
    made = make_scenario(3, min_voters=3)
    removal = await made.start(RemoveRequest(cluster=made.name, member="etcd-3"))
    with pytest.raises(WorkflowFailureError) as refused:
        await removal.result()
    failure = refused.value.cause.failure
    reason, hint, runbook = failure.message.splitlines()
    assert "min_voters" in reason
    assert hint.startswith("Next: ")
    assert runbook == "Runbook: docs/runbook.md#a-change-is-refused"
    assert (failure.stack_trace, failure.HasField("cause")) == ("", False)
    shown = await details(removal)
    assert "**Ended:** refused (`TooFewVoters`)" in shown
    assert "**Why:** " in shown
    assert "docs/runbook.md#a-change-is-refused" in shown


async def test_a_success_shows_its_end(make_scenario):
    """The page says how it ended, without a payload being opened."""
    made = make_scenario(3)
    made.auto_start_learner_as("etcd-9")
    join = await made.join("etcd-9")
    await join.result()
    assert "**Ended:** promoted" in await details(join)


async def test_a_cancel_shows_its_reason(make_scenario):
    """Temporal keeps it in an event that a person would have to look for."""
    waiting = await make_scenario(3).join("etcd-9")
    await wait_for_stage(waiting, "sync")
    await waiting.cancel(reason="cancelled by a test")
    await assert_cancelled(waiting)
    assert "**Why:** cancelled by a test" in await details(waiting)


async def test_in_the_ui_a_join_reads_without_opening_a_payload(harness, temporal):
    """Summary, live details, plain activity summaries, descriptions on every handler."""
    cluster = harness.cluster()
    new = cluster.new_member()
    join = cluster.join(new)
    await asyncio.to_thread(join.member_env)
    workflow_id = cluster.workflow_id(new)
    handle = temporal.get_workflow_handle(workflow_id)

    async def waits_for_it():
        return "**Waits for:** member" in await details(handle)

    await until(waits_for_it, "the details of the wait", 60)
    described = await handle.describe()
    assert f"{new.name} joins {cluster.name}" == await described.static_summary()
    assert "- **sync: now**" in await details(handle)
    metadata = harness.metadata(workflow_id)["definition"]
    for kind in ("queryDefinitions", "signalDefinitions"):
        for handler in metadata[kind]:
            assert handler.get("description") or handler["name"].startswith("__"), handler
    await asyncio.to_thread(join.start_member)
    assert (await asyncio.to_thread(join.wait)).code == 0
    assert "- verify: done" in await details(handle)
    summaries = [
        (await temporal.data_converter.decode([event.user_metadata.summary]))[0]
        async for event in handle.fetch_history_events()
        if event.HasField("activity_task_scheduled_event_attributes")
    ]
    assert f"{new.name}: promote, attempt 1" in summaries
    assert all(new.name in summary and not set("*`|") & set(summary) for summary in summaries)


async def test_the_details_tell_how_far_a_long_sync_is(harness, temporal):
    """A snapshot has no percent, only its size and time; both reach the details while it is under way."""
    cluster = harness.cluster()
    await asyncio.to_thread(cluster.fill, 30)
    new = cluster.new_member()
    throttle = Throttle(new.peer_port, 4_000_000)
    new.peer = throttle.url
    cluster.cleanups.append(throttle.close)
    join = cluster.join(new)
    await asyncio.to_thread(join.start_member)
    workflow_id = cluster.workflow_id(new)

    async def is_told():
        return "MB under way" in await details(temporal.get_workflow_handle(workflow_id))

    await until(is_told, "the snapshot in the details", 60)
    heard = await asyncio.to_thread(harness.heartbeat, workflow_id)
    assert "receiving snapshot" in heard
    assert (await asyncio.to_thread(join.wait)).code == 0


async def test_the_percent_of_replication_is_in_the_heartbeat(temporal, fake_worker):
    """The number that the server itself divides, and an estimate of what is left."""
    clusters, queue = fake_worker
    name = f"c-{uuid4()}"
    cluster = clusters.add(name, FakeCluster(3), Policy())

    def slow(member):
        member.name, member.alive = "etcd-4", True
        cluster.sync = lambda: setattr(member, "match", min(cluster.index, member.match + 1))

    cluster.index = 5000
    for voter in cluster.voters():
        voter.match = 5000
    cluster.on_added = slow
    request = JoinRequest(cluster=name, name="etcd-4", peer_urls=("http://etcd-4:2380",))
    handle = await temporal.start_workflow(
        "JoinMember", request, id=change_id(name, "join", "etcd-4"), task_queue=queue
    )

    async def percent():
        for pending in (await handle.describe()).raw_description.pending_activities:
            payloads = pending.heartbeat_details.payloads
            told = (await temporal.data_converter.decode(payloads))[0] if payloads else None
            if isinstance(told, dict) and told.get("percent"):
                return told
        return None

    told = await until(percent, "the percent in the heartbeat")
    assert ("replicating", cluster.index) == (told["phase"], told["target"])
    assert 0 < told["percent"] < 100
    await handle.terminate()
