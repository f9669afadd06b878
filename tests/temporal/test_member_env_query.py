"""The `member_env` query tells "not yet" from "never"."""

from __future__ import annotations

import pytest
from temporalio.client import WorkflowQueryFailedError

from memberflow.client.change_status import read_change_status, read_member_env
from memberflow.payloads.ids import change_id
from support.fake_etcd.scenarios import failure_type, url, wait_for_stage, wait_until_queued, waiting_join


async def test_query_fails_after_a_refusal(make_scenario):
    scenario = make_scenario(3)
    invalid = await scenario.client.start_workflow(
        "JoinMember", {"cluster": scenario.name}, id=change_id(scenario.name, "join", "a"), task_queue=scenario.queue
    )
    for change, code in ((await scenario.join(at=url("etcd-1")), "PeerURLConflict"), (invalid, "InvalidRequest")):
        assert await failure_type(change) == code
        with pytest.raises(WorkflowQueryFailedError, match=f"^{code}: .+"):
            await change.query("member_env")


async def test_query_is_null_while_queued_and_fails_during_a_rollback(make_scenario):
    """A client whose status predates the rollback does not take the failure for a missing worker."""
    scenario = make_scenario(3)
    join = await waiting_join(scenario)
    queued = await scenario.join("etcd-8")
    await wait_until_queued(scenario, 1)
    assert await queued.query("member_env") is None
    before = await read_change_status(scenario.client, join)
    for name in ("etcd-1", "etcd-2"):  # without a quorum, the rollback cannot finish
        scenario.cluster.kill(scenario.member(name).id)
    await join.cancel(reason="wrong rack")
    await wait_for_stage(join, "rollback")
    with pytest.raises(WorkflowQueryFailedError, match=r"^Cancelled: wrong rack"):
        await join.query("member_env")
    assert await read_member_env(scenario.client, before) is None
    for change in (queued, join):
        await change.terminate()
