"""A workflow that was started by mistake, on a task queue where no worker refuses it, breaks no other command."""

from __future__ import annotations

from uuid import uuid4

from memberflow.client.changes import find_affected_members, list_visible_open_changes
from memberflow.client.runs import list_runs
from memberflow.payloads.ids import apply_id, change_id
from support.fake_etcd.scenarios import until


async def test_only_workflows_with_the_id_of_a_change_are_open_changes(temporal):
    """The valid ones have no request."""
    cluster = queue = f"c-{uuid4()}"
    valid = {change_id(cluster, "join", "etcd-4"), apply_id(cluster)}
    invalid = {str(uuid4()), f"memberflow:{uuid4()}", f"deploy:{cluster}:join:etcd-4", f"memberflow:{cluster}:etcd-4"}
    handles = [await temporal.start_workflow("JoinMember", id=i, task_queue=queue) for i in valid | invalid]

    async def are_visible():
        return len([run async for run in list_runs(temporal, f"TaskQueue = '{queue}'")]) == len(handles)

    try:
        await until(are_visible, "the workflows to appear in visibility")
        listed = {run.workflow_id for run in await list_visible_open_changes(temporal)}
        assert listed & (valid | invalid) == valid
        assert await find_affected_members(temporal, cluster, (), ()) == {i: set() for i in valid}
    finally:
        for handle in handles:
            await handle.terminate()
