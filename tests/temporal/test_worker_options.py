"""The options of the SDK's worker."""

from __future__ import annotations

from uuid import uuid4

from support.fake_etcd.faulty import FakeClusters
from worker import make_workers, running_workers

# Temporal's default for `matching.numTaskqueueReadPartitions`.
PARTITIONS = 4


async def test_shared_queue_gets_a_workflow_poll_for_each_partition(temporal):
    """With fewer polls, the worker may get no workflow task for a minute after a Temporal server has restarted."""
    queue = uuid4().hex
    [worker] = make_workers(temporal, FakeClusters(queue), queue, [queue])
    async with running_workers([worker]):
        options = worker.config()
    polls = options["workflow_task_poller_behavior"].maximum
    assert polls * options["nonsticky_to_sticky_poll_ratio"] >= PARTITIONS
    assert polls <= options["max_concurrent_workflow_tasks"], "each poll needs a task slot"
