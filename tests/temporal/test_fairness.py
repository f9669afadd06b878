"""A server with fairness: a burst of changes of one cluster holds up no other cluster."""

from __future__ import annotations

import asyncio
from pathlib import Path

from temporalio.client import WorkflowFailureError

from memberflow.client.start import start
from memberflow.local.temporal_server import FAIRNESS
from memberflow.membership.allow import Allow
from memberflow.membership.policy import Policy
from memberflow.messages.queues import MUTATION_PRIORITY
from memberflow.messages.requests import JoinRequest
from memberflow.settings import Settings, quiet_runtime
from support.fake_etcd.cluster import FakeCluster
from support.fake_etcd.faulty import FakeClusters
from support.fake_etcd.scenarios import Scenario, url
from support.harness.dev_server import DevServer
from worker import make_workers, running_workers

BURST = 300


async def start_join(made: Scenario, name: str):
    """As the command line does."""
    request = JoinRequest(cluster=made.name, name=name, peer_urls=(url(name),))
    handle, _ = await start(made.client, Settings("q", Path("none"), {}), request)
    return handle


async def refusal_of(join) -> str:
    try:
        await join.result()
    except WorkflowFailureError as error:
        return error.cause.type
    return ""


async def scheduled(join):
    """How the activities of a change were scheduled."""
    async for event in join.fetch_history_events():
        if event.HasField("activity_task_scheduled_event_attributes"):
            yield event.activity_task_scheduled_event_attributes


async def test_a_burst_of_one_cluster_holds_up_no_other_cluster(tmp_path):
    """A join that was asked for last is done before the burst has its answers. Without fairness it is last."""
    server = DevServer(tmp_path, extra_args=FAIRNESS)
    client = await server.start(quiet_runtime())
    clusters = FakeClusters("q")
    busy, calm = (
        Scenario(
            client, "q", name, clusters.add(name, FakeCluster(3), Policy()), clusters.etcds[name], clusters.policies
        )
        for name in ("busy", "calm")
    )
    clusters.allows["busy"] = Allow(operations=("remove",))
    calm.auto_start_learner_as("etcd-9")
    burst = await asyncio.gather(*(start_join(busy, f"etcd-{n}") for n in range(50, 50 + BURST)))
    join = await start_join(calm, "etcd-9")
    async with running_workers(make_workers(client, clusters, "q", ["q"])):
        ends = [asyncio.create_task(refusal_of(each)) for each in burst]
        assert (await join.result())["outcome"] == "promoted"
        assert sum(end.done() for end in ends) < 0.8 * BURST
        assert set(await asyncio.gather(*ends)) == {"NotAllowed"}
    acts = [a.priority async for a in scheduled(join) if a.activity_type.name in ("add_learner", "promote_learner")]
    assert [(key.priority_key, key.fairness_key) for key in acts] == [(MUTATION_PRIORITY, "calm")] * 2
    await server.stop()
