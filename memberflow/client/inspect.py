"""Asks the workers. A question is a workflow that only looks."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from typing import TYPE_CHECKING, Any, TypeVar
from uuid import uuid4

from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import DeleteWorkflowExecutionRequest
from temporalio.client import Client, WorkflowFailureError, WorkflowHandle
from temporalio.common import Priority
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError

from memberflow.client.connect import no_worker_hint
from memberflow.client.errors import FAILED, UNAVAILABLE, USAGE, CommandError
from memberflow.membership.errors import UnknownCluster
from memberflow.membership.failures import Failure
from memberflow.membership.reason import Reason
from memberflow.messages.queues import SOON, fairness_key
from memberflow.settings import Settings

if TYPE_CHECKING:
    from pydantic import BaseModel

    from memberflow.messages.inspection import Inspection

A = TypeVar("A")

# Seconds. The workers' look ends after 18 s (PLAN), also where no worker takes it or no member answers.
_PATIENCE = 22.0
# Seconds. To read its clusters file, a worker needs no more.
_AT_ONCE = 2.0
# A question whose caller died ends by itself, later than any caller's patience.
_KEPT = timedelta(seconds=30)


async def run_inspection(
    client: Client,
    settings: Settings,
    workflow: str,
    answer: Callable[[], type[A]],
    request: BaseModel | dict[str, str] | None = None,
    *,
    cluster: str = "",
) -> A:
    """
    Runs a question's workflow, and deletes it: Temporal's list of workflows is for changes.

    `cluster`: the cluster that it is about. `answer` returns the type of the answer. It is called while the workers
    look, so its imports cost no time.

    Raises CommandError when there is no answer, with UNAVAILABLE when a worker is missing.
    """
    started = await client.start_workflow(
        workflow,
        args=[request if isinstance(request, dict) else request.model_dump(mode="json")] if request else [],
        id=f"memberflow:ask:{workflow}:{uuid4()}",
        task_queue=settings.task_queue,
        run_timeout=_KEPT,
        priority=Priority(priority_key=SOON, fairness_key=fairness_key(cluster) or None),
    )
    handle = client.get_workflow_handle(started.id, run_id=started.result_run_id, result_type=answer())
    try:
        return await _answer(handle, settings)
    finally:
        await _delete(client, handle)


async def inspect(client: Client, settings: Settings, cluster: str) -> Inspection:
    """One look at a cluster by a worker. Raises CommandError where it can't be had."""
    return await run_inspection(client, settings, "InspectCluster", _inspection, {"cluster": cluster}, cluster=cluster)


async def require_known_cluster(client: Client, settings: Settings, cluster: str) -> None:
    """Raises CommandError with USAGE where a worker says at once that its clusters file has no such cluster."""
    try:
        async with asyncio.timeout(_AT_ONCE):
            await inspect(client, settings, cluster)
    except (TimeoutError, RPCError):
        pass  # the caller has its answer without this one
    except CommandError as error:
        if UnknownCluster.__name__ in error.message:
            raise


def _inspection() -> type[Inspection]:
    """Imports all that commands need for the answer."""
    import memberflow.client.changes  # noqa: F401
    from memberflow.messages.inspection import Inspection

    return Inspection


async def _answer(handle: WorkflowHandle[Any, A], settings: Settings) -> A:
    try:
        answer: A = await asyncio.wait_for(handle.result(), _PATIENCE)
        return answer
    except WorkflowFailureError as failure:
        raise _why_failed(failure) from None
    except TimeoutError:
        with suppress(RPCError):
            await handle.terminate("no worker answered in time")
        message = f"no worker answered on the task queue {settings.task_queue!r} within {_PATIENCE:.0f} s"
        raise CommandError(UNAVAILABLE, message, no_worker_hint(settings)) from None


async def _delete(client: Client, handle: WorkflowHandle[Any, Any]) -> None:
    """Deletes the question. Without the right to do so, it stays until the namespace's retention ends."""
    run = WorkflowExecution(workflow_id=handle.id, run_id=handle.run_id or "")
    request = DeleteWorkflowExecutionRequest(namespace=client.namespace, workflow_execution=run)
    with suppress(RPCError):
        await client.workflow_service.delete_workflow_execution(request)


def _why_failed(failure: WorkflowFailureError) -> CommandError:
    from memberflow.client.outcomes import CONFIGURATION

    error = failure.cause
    if not isinstance(error, ApplicationError):
        return CommandError(UNAVAILABLE, f"no worker answered: {error}", "is a worker running?")
    kind = error.type or ""
    code = USAGE if kind in CONFIGURATION else UNAVAILABLE if kind == Failure.NO_WORKER else FAILED
    return CommandError(code, str(Reason(error.message, code=kind)), str(error.details[0]) if error.details else "")
