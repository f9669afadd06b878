"""A name that leads to another cluster for a while: an edited clusters file, a DNS name that moved."""

from __future__ import annotations

from support.fake_etcd.scenarios import assert_cancelled, until


async def looks_fail(made, handle) -> None:
    """The change looks at another cluster, and goes on trying."""
    looks = made.etcd.counts["check_status"]
    await until(lambda: _more_than(made, looks + 2), "failed looks")
    assert (await handle.describe()).status.name == "RUNNING"


async def _more_than(made, looks) -> bool:
    return made.etcd.counts["check_status"] > looks


async def test_a_sync_outlasts_another_cluster(make_scenario):
    """Its learner is not forgotten, and becomes a voter when the name leads back."""
    made = make_scenario()
    own = made.cluster.cluster_id
    made.cluster.on_added = lambda member: setattr(made.cluster, "cluster_id", "beef")
    join = await made.join()
    await until(lambda: _is_there(made), "the learner")
    await looks_fail(made, join)
    made.cluster.cluster_id = own
    made.cluster.start(made.added().id, "etcd-9")
    assert (await join.result()).outcome == "promoted"
    assert made.applied == ["add", "promote"]


async def _is_there(made) -> bool:
    return bool(made.applied)


async def test_another_cluster_is_no_evidence_in_a_rollback(make_scenario):
    """Cancelled meanwhile, the change neither says that its learner is gone nor touches anything."""
    made = make_scenario()
    own = made.cluster.cluster_id
    made.cluster.on_added = lambda member: setattr(made.cluster, "cluster_id", "beef")
    join = await made.join()
    await until(lambda: _is_there(made), "the learner")
    await join.cancel()
    await looks_fail(made, join)
    assert made.applied == ["add"]
    made.cluster.cluster_id = own
    await assert_cancelled(join)
    assert made.applied == ["add", "remove"]
