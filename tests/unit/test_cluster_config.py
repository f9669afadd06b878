"""What the clusters file says, for workflows: the file may be slow, and the event loop has everybody's heartbeats."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

from activities.clusters_file import ClusterConfig
from activities.status_checks import StatusChecks
from memberflow.membership.allow import Allow
from memberflow.membership.policy import Policy
from support.fake_etcd.activity_environment import activity_environment


class SlowFile:
    """A clusters file on a mount that answers when the event loop has gone on meanwhile, and only then."""

    def __init__(self, loop):
        self._loop = loop

    def _slow(self, answer):
        asyncio.run_coroutine_threadsafe(asyncio.sleep(0), self._loop).result(2)
        return answer

    def names(self):
        return self._slow(("prod",))

    def policy(self, cluster):
        return self._slow(Policy())

    def allow(self, cluster):
        return self._slow(Allow(force=False))

    def endpoints(self, cluster):
        return self._slow(("http://10.0.0.1:2379",))

    def config_error(self, cluster):
        return self._slow("")

    def task_queue(self, cluster):
        return self._slow(f"queue of {cluster}")


async def test_a_slow_clusters_file_holds_up_nobody_else():
    """It is read in a thread."""
    observe = StatusChecks(SlowFile(asyncio.get_running_loop()), SimpleNamespace())
    profile = await activity_environment("load_cluster_config").run(observe.load_cluster_config, "prod")
    assert profile == ClusterConfig("queue of prod", 7200.0)
    [listed] = await observe.list_clusters()
    assert (listed.cluster, listed.task_queue) == ("prod", "queue of prod")
