"""Recognize the data of a learner that memberflow has rolled back, with which etcd could never start again."""

from __future__ import annotations

import asyncio
from enum import Enum, auto

from memberflow.exec import launch
from memberflow.exec.disk import Identity, RunRef
from memberflow.exec.etcd_command import EtcdCommand
from memberflow.exec.wal import may_have_been_voter, read_identity

# In seconds. A member with data must start without Temporal, and a rolled-back learner asks again after its next exit.
_LOOKUP_TIMEOUT = 5.0


class _JoinState(Enum):
    """What has become of the change that the join record names."""

    #: It may still roll back its learner, so the record stays.
    OPEN = auto()
    #: It removed this learner of its own accord, and nobody has objected to the member since.
    ROLLED_BACK = auto()
    #: It will never be a reason to join again, so the record is deleted.
    SETTLED = auto()


def may_rejoin(etcd: EtcdCommand) -> bool:
    """Return whether the member's data may be moved aside, so that it joins again. In any doubt, return False."""
    record = launch.read_join_record(etcd)
    data = read_identity(etcd.wal_dir)
    if not record or not data:
        return False
    try:
        state = asyncio.run(_read_join_state(data, record))
    except Exception as error:  # noqa: BLE001  (nothing may keep a member with data from starting)
        launch.log(f"cannot ask Temporal whether this machine's join has succeeded ({type(error).__name__})")
        return False
    if state is _JoinState.OPEN:
        return False
    if state is _JoinState.SETTLED:
        launch.remove_join_record(etcd)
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


async def _read_join_state(data: Identity, record: RunRef) -> _JoinState:
    from memberflow.client.connect import connect
    from memberflow.client.outcomes import read_final_outcome
    from memberflow.client.runs import find_run, read_change_request
    from memberflow.exec.rules import is_rolled_back_learner
    from memberflow.payloads.ids import change_id, parse_change_id
    from memberflow.settings import quiet_runtime, read_settings

    cluster, _, name = parse_change_id(record.workflow_id)
    async with asyncio.timeout(_LOOKUP_TIMEOUT):
        client = await connect(read_settings(), quiet_runtime())
        run = await find_run(client, record.workflow_id, record.run_id)
        if run and run.is_open:
            return _JoinState.OPEN
        if not run or run.cancel_requested:
            return _JoinState.SETTLED
        outcome = await read_final_outcome(client, run)
        if not is_rolled_back_learner(data, outcome):
            return _JoinState.SETTLED
        handle = client.get_workflow_handle(record.workflow_id, run_id=record.run_id)
        request = await read_change_request(client, handle)
        if request.get("hold_before"):
            return _JoinState.SETTLED  # a new join would skip the approval
        # Whatever became of such a request, somebody does not want this member.
        removals = [await find_run(client, change_id(cluster, "remove", member)) for member in (name, data.member_id)]
    is_unwanted = any(removal and removal.began > run.began for removal in removals)
    return _JoinState.SETTLED if is_unwanted else _JoinState.ROLLED_BACK
