"""Deciding whether members may be stopped, from a status check, the cluster lock and the open changes."""

from __future__ import annotations

from dataclasses import replace

from temporalio.client import Client

from memberflow.client.changes import find_open_changes
from memberflow.client.errors import UNAVAILABLE, CommandError
from memberflow.client.inspect import inspect
from memberflow.membership.model.verdicts import Refuse, Verdict, Wait
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.failures import Failure
from memberflow.membership.rules.guards import evaluate_stop
from memberflow.membership.rules.stop import StopRequest
from memberflow.payloads.ids import describe_change
from memberflow.payloads.inspection import Inspection
from memberflow.settings import Settings


async def evaluate_ok_to_stop(client: Client, settings: Settings, request: StopRequest) -> tuple[Verdict, Inspection]:
    """Check the cluster once. Raises CommandError or RPCError if its status or its open changes cannot be read."""
    # The changes are listed before the status check and the lock is read after it, to cover one that ends or starts.
    changes, visibility_error = await find_open_changes(client, request.cluster)
    inspection = await inspect(client, settings, request.cluster)
    verdict = evaluate_stop(inspection.status, replace(request, warnings=inspection.warnings))
    if isinstance(verdict, Wait | Refuse) and verdict.code in (Failure.MEMBER_NOT_FOUND, Failure.AMBIGUOUS_MEMBER):
        return verdict, inspection
    lock = inspection.lock
    if lock and lock.holder:
        return _wait_for_change(request.cluster, lock.holder), inspection
    if changes:
        return _wait_for_change(request.cluster, changes[0].workflow_id), inspection
    if lock is None:
        raise _lookup_error("the worker could not read the cluster lock from Temporal", Code.LOCK_UNKNOWN)
    if visibility_error:
        raise _lookup_error(visibility_error, Code.VISIBILITY_UNAVAILABLE)
    if lock.in_grace_period:
        message = "a change has just ended abruptly, and its last request may still reach etcd"
        verdict = Wait(message, "this ends by itself within a minute", code=Code.LOCK_GRACE_PERIOD)
    return verdict, inspection


def _wait_for_change(cluster: str, workflow_id: str) -> Wait:
    hint = f"wait for it to finish: `memberflow watch {cluster}`"
    return Wait(f"{describe_change(workflow_id)} is in progress", hint, code=Code.AWAITING_OTHER_CHANGE)


def _lookup_error(cause: str, code: str) -> CommandError:
    message = f"cannot tell whether a change is open: {cause} ({code})"
    return CommandError(UNAVAILABLE, message, "check Temporal: `memberflow doctor`", code)
