"""Cancels a change, or gives it its go-ahead."""

from __future__ import annotations

from temporalio.client import Client
from temporalio.service import RPCError

from memberflow.client.connect import how_to_get_one
from memberflow.client.errors import FAILED, OUT_OF_REACH, STILL_RUNNING, CommandError, is_no_namespace
from memberflow.client.runs import Run
from memberflow.client.sight import Sight
from memberflow.messages.ids import name_of, parts_of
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
        cluster, _, member = parts_of(run.workflow_id)
        shows = f"watch {cluster} {member}" if member else f"changes {cluster} --verb apply"
        raise CommandError(FAILED, f"{name_of(run.workflow_id)} has ended", f"`memberflow {shows}` shows how")


def unheard(seen: Sight | None) -> CommandError:
    """The error where no worker takes a cancel."""
    if seen and seen.run.unpause:
        name = name_of(seen.run.workflow_id)
        return CommandError(STILL_RUNNING, f"{name} is paused in Temporal, which keeps the cancel", seen.run.unpause)
    if seen and seen.run.fails:
        message = f"the workers fail to go on with {name_of(seen.run.workflow_id)}. Temporal keeps the cancel"
        return CommandError(OUT_OF_REACH, message, "their log says why. Did a later version begin it? Start that again")
    message = "no worker answers. Temporal keeps the cancel for the next one"
    return CommandError(OUT_OF_REACH, message, how_to_get_one(read_settings()))
