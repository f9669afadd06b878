"""Cancels a change, or gives it its go-ahead."""

from __future__ import annotations

from temporalio.client import Client
from temporalio.service import RPCError

from memberflow.client.change_status import ChangeStatus
from memberflow.client.connect import no_worker_hint
from memberflow.client.errors import FAILED, STILL_RUNNING, UNAVAILABLE, CommandError, is_no_namespace
from memberflow.client.runs import Run
from memberflow.messages.ids import describe_change, parse_change_id
from memberflow.settings import read_settings


async def cancel(client: Client, run: Run, by: str) -> None:
    """
    Asks Temporal to cancel the change, which then takes back all that it can.

    Raises CommandError with FAILED for a change that has ended.
    """
    _check_open(run)
    try:
        await client.get_workflow_handle(run.workflow_id).cancel(reason=f"cancelled by {by}")
    except RPCError as error:  # it has just ended: a look at it says how
        if error.status.name != "NOT_FOUND" or is_no_namespace(error):
            raise


async def resume(client: Client, run: Run, by: str) -> None:
    """Lets a change promote its member. Raises CommandError with FAILED for a change that has ended."""
    _check_open(run)
    await client.get_workflow_handle(run.workflow_id).signal("resume", by)


def _check_open(run: Run) -> None:
    if not run.is_open:
        cluster, _, member = parse_change_id(run.workflow_id)
        shows = f"watch {cluster} {member}" if member else f"changes {cluster} --operation apply"
        raise CommandError(FAILED, f"{describe_change(run.workflow_id)} has ended", f"`memberflow {shows}` shows how")


def cancel_pending_error(seen: ChangeStatus | None) -> CommandError:
    """The error where no worker takes a cancel."""
    if seen and seen.run.unpause:
        name = describe_change(seen.run.workflow_id)
        return CommandError(STILL_RUNNING, f"{name} is paused in Temporal, which keeps the cancel", seen.run.unpause)
    if seen and seen.run.fails:
        message = f"the workers fail to go on with {describe_change(seen.run.workflow_id)}. Temporal keeps the cancel"
        return CommandError(UNAVAILABLE, message, "their log says why. Did a later version begin it? Start that again")
    message = "no worker answers. Temporal keeps the cancel for the next one"
    return CommandError(UNAVAILABLE, message, no_worker_hint(read_settings()))
