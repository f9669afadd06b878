"""The endpoints temporarily lead to a different cluster, because of an edited clusters file or a DNS change."""

from __future__ import annotations

from support.fake_etcd.scenarios import assert_cancelled, until


async def assert_retries_status_checks(scenario, handle) -> None:
    """Wait for several more status checks, and assert that the change is still running."""
    count = scenario.etcd.counts["check_status"]
    await until(lambda: _has_more_checks_than(scenario, count + 2), "failed status checks")
    assert (await handle.describe()).status.name == "RUNNING"


async def _has_more_checks_than(scenario, count) -> bool:
    return scenario.etcd.counts["check_status"] > count


async def test_sync_continues_once_the_right_cluster_is_back(make_scenario):
    """The change keeps track of its learner, and then promotes it."""
    scenario = make_scenario()
    cluster_id = scenario.cluster.cluster_id
    scenario.cluster.on_added = lambda member: setattr(scenario.cluster, "cluster_id", "beef")
    join = await scenario.join()
    await until(lambda: _has_added(scenario), "the learner")
    await assert_retries_status_checks(scenario, join)
    scenario.cluster.cluster_id = cluster_id
    scenario.cluster.start(scenario.added().id, "etcd-9")
    assert (await join.result()).outcome == "promoted"
    assert scenario.applied == ["add", "promote"]


async def _has_added(scenario) -> bool:
    return bool(scenario.applied)


async def test_rollback_ignores_the_wrong_cluster(make_scenario):
    """A cancelled change neither concludes that its learner is gone nor sends any request."""
    scenario = make_scenario()
    cluster_id = scenario.cluster.cluster_id
    scenario.cluster.on_added = lambda member: setattr(scenario.cluster, "cluster_id", "beef")
    join = await scenario.join()
    await until(lambda: _has_added(scenario), "the learner")
    await join.cancel()
    await assert_retries_status_checks(scenario, join)
    assert scenario.applied == ["add"]
    scenario.cluster.cluster_id = cluster_id
    await assert_cancelled(join)
    assert scenario.applied == ["add", "remove"]
