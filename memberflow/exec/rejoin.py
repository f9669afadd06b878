"""Recognize the data of a learner that memberflow has rolled back, with which etcd could never start again."""

from __future__ import annotations

import asyncio

from memberflow.exec import launch
from memberflow.exec.disk import Identity
from memberflow.exec.etcd_command import EtcdCommand
from memberflow.exec.wal import may_have_been_voter, read_identity

# In seconds. A member with data must start without Temporal, and a rolled-back learner asks again after its next exit.
_LOOKUP_TIMEOUT = 5.0


def may_rejoin(etcd: EtcdCommand) -> bool:
    """Return whether the member's data may be moved aside, so that it joins again. In any doubt, return False."""
    record = launch.read_join_record(etcd)
    data = read_identity(etcd.wal_dir)
    if not record or not data:
        return False
    try:
        result = asyncio.run(_was_rolled_back(data, *record))
    except Exception as error:  # noqa: BLE001  (nothing may keep a member with data from starting)
        launch.log(f"cannot ask Temporal whether this machine's join has succeeded ({type(error).__name__})")
        return False
    if result is False:
        launch.remove_join_record(etcd)
    if not result:
        return False
    # Any caller can forge an outcome, and choose when the run closes. None can take a promotion out of the WAL. The
    # record stays, because the WAL may only have a torn end, which etcd repairs.
    if may_have_been_voter(etcd.wal_dir, data.member_id):
        launch.log(
            f"warning: {record.workflow_id} reports that it rolled back learner {data.member_id}, but the WAL shows "
            "that this member may have been a voter, so its data stays in place"
        )
        return False
    launch.log(f"this machine's data is that of learner {data.member_id}, which was rolled back after a timeout")
    return True


async def _was_rolled_back(data: Identity, workflow_id: str, run_id: str) -> bool | None:
    """Return whether the change removed this learner on its own accord, or None if the change is still open."""
    from memberflow.client.connect import connect
    from memberflow.client.outcomes import read_final_outcome
    from memberflow.client.runs import find_run, read_change_request
    from memberflow.exec.rules import is_rolled_back_learner
    from memberflow.payloads.ids import change_id, parse_change_id
    from memberflow.settings import quiet_runtime, read_settings

    cluster, _, name = parse_change_id(workflow_id)
    async with asyncio.timeout(_LOOKUP_TIMEOUT):
        client = await connect(read_settings(), quiet_runtime())
        run = await find_run(client, workflow_id, run_id)
        if run and run.is_open:
            return None
        if not run or run.cancel_requested:
            return False
        outcome = await read_final_outcome(client, run)
        if not is_rolled_back_learner(data, outcome):
            return False
        request = await read_change_request(client, client.get_workflow_handle(workflow_id, run_id=run_id))
        if request.get("hold_before"):
            return False  # a new join would skip the approval
        # Whatever became of such a request, somebody does not want this member.
        removals = [await find_run(client, change_id(cluster, "remove", member)) for member in (name, data.member_id)]
    return not any(removal and removal.began > run.began for removal in removals)
