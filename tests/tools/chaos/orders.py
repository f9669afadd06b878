"""What an operator may do to a change in Temporal, past memberflow."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING

from support.harness.core import eventually

if TYPE_CHECKING:
    from tools.chaos.course import Change, Row
    from tools.chaos.drawing import Step
    from tools.chaos.world import World

# Each is a command of `temporal workflow`, for the change or for its turn.
ORDERS = {
    "cancels the change": ("cancel change",),
    "terminates the change": ("terminate change",),
    "resets the change": ("reset change",),
    "resets and cancels the change": ("reset change", "wait", "cancel change"),
    "deletes the change": ("delete change",),
    "pauses the change": ("pause change", "wait", "unpause change"),
    "cancels the turn": ("cancel turn",),
    "terminates the turn": ("terminate turn",),
    "resets the turn": ("reset turn",),
    "deletes the turn": ("delete turn",),
    "pauses the turn": ("pause turn",),  # the next change ends it
    "terminates both": ("terminate change", "terminate turn"),
    "resets both": ("reset turn", "reset change"),
    "deletes both": ("delete change", "delete turn"),
    "pauses both": ("pause change", "pause turn", "wait", "unpause change"),
}
# Seconds until a change is over, whatever the trouble: the clocks of the policy, and the troubles' own time.
PATIENCE = 240
_ARGUMENTS = {"reset": ("--type", "FirstWorkflowTask", "--reason", "chaos"), "delete": ("--yes",)}


def give_orders(world: World, step: Step, changes: list[Change], row: Row) -> None:
    """
    Gives the orders of a step, and notes each in the row. Those that come with a call are for the change that sends it.

    Temporal is asked until it takes an order, for the change or its turn may have to begin first.
    """
    change = changes[0] if step.after is None else changes[step.number % len(changes)]

    def is_taken(order: str) -> bool:
        operation, whose = order.split()
        workflow_id = world.cluster.lock_id if whose == "lock" else change.workflow_id
        with suppress(AssertionError):
            world.harness.temporal("workflow", operation, "--workflow-id", workflow_id, *_ARGUMENTS.get(operation, ()))
            row.operator += f"{', ' if row.operator else ''}{order}"
            return True
        return False

    if step.after is None:
        act = step.act(change.operation)
        eventually(lambda: change.end or act in {call.method for call in world.calls()}, f"the {act}", PATIENCE, 0.05)
    for order in ORDERS[step.order]:
        if order == "wait":
            time.sleep(step.seconds / 3)  # the trouble is not over then
        elif order == "pause turn" and "pause change" in row.operator:
            is_taken(order)  # once: there may be no turn, and a paused change begins none
        else:
            eventually(lambda order=order: change.end or is_taken(order), order, PATIENCE, 0.05)
