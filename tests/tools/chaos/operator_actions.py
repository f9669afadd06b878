"""The actions that an operator can take on a change directly in Temporal, bypassing memberflow."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from temporalio.service import RPCError

from support.harness.core import eventually

if TYPE_CHECKING:
    from tools.chaos.plan import Step
    from tools.chaos.runner import RunningChange, StepResult
    from tools.chaos.testbed import Testbed

# Each command is a `temporal workflow` subcommand and its target, which is the change or the cluster lock.
# Adding or reordering entries changes the steps that a seed generates.
OPERATOR_ACTIONS = {
    "cancel the change": ("cancel change",),
    "terminate the change": ("terminate change",),
    "reset the change": ("reset change",),
    "reset and cancel the change": ("reset change", "wait", "cancel change"),
    "delete the change": ("delete change",),
    "pause the change": ("pause change", "wait", "unpause change"),
    "cancel the lock": ("cancel lock",),
    "terminate the lock": ("terminate lock",),
    "reset the lock": ("reset lock",),
    "delete the lock": ("delete lock",),
    "pause the lock": ("pause lock",),  # the next change terminates it
    "terminate both": ("terminate change", "terminate lock"),
    "reset both": ("reset lock", "reset change"),
    "delete both": ("delete change", "delete lock"),
    "pause both": ("pause change", "pause lock", "wait", "unpause change"),
}
# Seconds within which every change must finish. This covers the policy's timeouts and the duration of the fault.
STEP_TIMEOUT = 240
_EXTRA_ARGS = {"reset": ("--type", "FirstWorkflowTask", "--reason", "chaos"), "delete": ("--yes",)}


def perform_operator_action(testbed: Testbed, step: Step, changes: list[RunningChange], result: StepResult) -> None:
    """
    Run the commands of the step's operator action, and record each one in `result`.

    An action that is triggered by an RPC targets the change that sent the RPC. Each command is retried until Temporal
    accepts it, because the change or the lock may not have started yet.
    """
    assert step.operator_action
    change = changes[0] if step.operator_delay is None else changes[step.number % len(changes)]

    def try_command(command: str) -> bool:
        subcommand, target = command.split()
        workflow_id = {"lock": testbed.cluster.lock_id, "change": change.workflow_id}[target]
        try:
            extra_args = _EXTRA_ARGS.get(subcommand, ())
            testbed.harness.temporal("workflow", subcommand, "--workflow-id", workflow_id, *extra_args)
        except AssertionError as error:
            result.operator_errors[command] = str(error)
            if "workflow is not paused" in str(error):
                try_command(f"pause {target}")  # as the runbook says
            return False
        result.operator_commands.append(command)
        return True

    if step.operator_delay is None:
        rpc = step.rpc(change.operation)
        eventually(
            lambda: change.result or rpc in {request.method for request in testbed.requests()},
            f"the {rpc} request",
            STEP_TIMEOUT,
            0.05,
        )
    for command in OPERATOR_ACTIONS[step.operator_action]:
        if command == "wait":
            time.sleep(step.fault_seconds / 3)  # short enough that the fault is still active
        elif command == "pause lock" and "pause change" in result.operator_commands:
            try_command(command)  # only once: there may be no lock, and a paused change will not acquire one
        else:
            # Temporal 1.31 never dispatches a workflow task that was pending during the pause (see the runbook).
            is_stuck = command == "unpause change" and _has_scheduled_workflow_task(testbed, change.workflow_id)
            for needed in (command, "terminate change") if is_stuck else (command,):
                eventually(lambda needed=needed: change.result or try_command(needed), needed, STEP_TIMEOUT, 0.05)


def _has_scheduled_workflow_task(testbed: Testbed, workflow_id: str) -> bool:
    def describe() -> dict[str, Any]:
        with suppress(RPCError):  # Temporal is restarting
            return testbed.harness.describe(workflow_id)
        return {}

    task = eventually(describe, "Temporal to describe the change", STEP_TIMEOUT).get("pendingWorkflowTask", {})
    return bool(task.get("state") == "PENDING_WORKFLOW_TASK_STATE_SCHEDULED")
