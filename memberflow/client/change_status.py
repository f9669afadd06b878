"""One look at a change from outside: Temporal's record, the change's own view, and the figures of its activities."""

from __future__ import annotations

import time
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any

from pydantic import TypeAdapter, ValidationError
from temporalio.api.enums.v1 import PendingActivityState
from temporalio.api.workflow.v1 import PendingActivityInfo
from temporalio.client import Client
from temporalio.service import RPCError

from memberflow.client.connect import ACTIVITY_TASKS, no_worker_hint, recent_pollers
from memberflow.client.errors import FAILED, STILL_RUNNING, UNAVAILABLE, CommandError, is_not_allowed
from memberflow.client.outcomes import read_final_outcome, synthesize_outcome
from memberflow.client.runs import QUERY_ERRORS, Handle, Run, describe
from memberflow.membership.model import MemberEnv, SyncProgress
from memberflow.membership.reason import Reason
from memberflow.messages.ids import APPLY, describe_change, parse_change_id
from memberflow.messages.outcomes import SUCCESSES, Outcome, OutcomeKind
from memberflow.messages.validation import format_validation_error
from memberflow.messages.views import ChangeView
from memberflow.settings import read_settings

# A worker answers a query at once. One that has just died costs so long.
_QUERY_DEADLINE = timedelta(seconds=2)
# Seconds. A worker takes an activity at once. After this long it is overdue.
_TAKEN_WITHIN = 5.0

_VIEW = TypeAdapter(ChangeView)
_HANDOVER: TypeAdapter[MemberEnv | None] = TypeAdapter(MemberEnv | None)
_PROGRESS = TypeAdapter(SyncProgress)


@dataclass(frozen=True)
class ChangeStatus:
    """The result of one look at a change."""

    run: Run
    #: The change's own view. None: it has none, or no worker answered.
    view: ChangeView | None
    #: The live figures of a sync. None: no activity reports any.
    progress: SyncProgress | None
    #: The condition that the change waits for. Empty: it waits for nothing.
    waiting_for: str
    #: The number of calls to Temporal in this look.
    calls: int
    #: The end of the change. None while it is open.
    end: Outcome | None = None
    #: The change that an apply waits for. None for a change, and while no change of the apply runs.
    running: ChangeStatus | None = None
    #: No worker has answered for a while.
    silent: bool = False
    #: An activity that no worker had taken at this look, and the first such look on the monotonic clock.
    untaken: tuple[str, float] = ("", 0.0)

    @property
    def has_added(self) -> bool:
        """Whether the change has added its new member, which is still there."""
        return self.view is not None and "add" in self.view.seconds and self.view.stage != "rollback"

    @property
    def member_env_invalid_reason(self) -> str:
        """Why no member may be started with the change's handover. Empty while it may be used."""
        if self.end:
            return "" if self.end.outcome in SUCCESSES else "did not succeed"
        if self.view and self.view.stage == "rollback":
            return "is being rolled back"
        too_late = self.view is not None and self.view.stage == "verify-promotion"
        return "is being cancelled" if self.run.cancel_requested and not too_late else ""


async def read_change_status(client: Client, handle: Handle, known: ChangeStatus | None = None) -> ChangeStatus:
    """
    StatusChecks at a change once, or at an apply and its running change.

    The view depends on the history alone. When that has not grown since `known`, the view is not asked for again.
    """
    run = await describe(client, handle)
    same = known and known.view and _history(known.run) == _history(run)
    # A cancelled change has no outcome, so its figures come from the view.
    asks = not same and (run.is_open or run.status == "canceled")
    view = known.view if known and same else await _view(handle) if asks else None
    progress, waiting_for = await heartbeat(client, run)
    pending = next((p for p in run.activities if _is_scheduled(p)), None)
    untaken = _untaken(pending, known)
    if pending:
        waiting_for = await _why_untaken(client, pending, untaken[1]) or waiting_for
    waiting_for = waiting_for or (view.waiting_for if view else "")
    seen = ChangeStatus(run, view, progress, waiting_for, 1 + asks + bool(pending), untaken=untaken)
    if not run.is_open:
        return replace(seen, end=await read_final_outcome(client, run, view))
    if parse_change_id(handle.id)[1] == APPLY and run.children:
        before, workflow_id = known.running if known else None, next(iter(run.children))
        same_change = before if before and before.run.workflow_id == workflow_id else None
        running = await read_change_status(client, client.get_workflow_handle(workflow_id), same_change)
        return replace(seen, running=running, calls=seen.calls + running.calls)
    return seen


def outcome_so_far(seen: ChangeStatus, kind: OutcomeKind | None = None) -> Outcome:
    """The outcome of a change that goes on: `kind`, or otherwise `added` or `started`."""
    reason = Reason(seen.waiting_for) if seen.waiting_for else None
    return synthesize_outcome(seen.run, seen.view, kind or ("added" if seen.has_added else "started"), reason)


async def read_member_env(client: Client, seen: ChangeStatus) -> MemberEnv | None:
    """
    The values for the first start of the new member, which the change itself returns. None while there are none to use.

    Raises CommandError with UNAVAILABLE when no worker answers, and with FAILED for values that no change gives out.
    """
    if seen.member_env_invalid_reason or parse_change_id(seen.run.workflow_id)[1] not in ("join", "replace"):
        return None
    if seen.run.unpause:
        name = describe_change(seen.run.workflow_id)
        raise CommandError(STILL_RUNNING, f"{name} is paused in Temporal, and gives no values", seen.run.unpause)
    handle: Handle = client.get_workflow_handle(seen.run.workflow_id, run_id=seen.run.run_id)
    why = ""
    try:
        found = _HANDOVER.validate_python(await handle.query("member_env", rpc_timeout=_QUERY_DEADLINE))
        if found and found.name != parse_change_id(handle.id)[2]:
            why = f"name: {found.name!r} is another member"
    except ValidationError as error:
        why = format_validation_error(error)
    except QUERY_ERRORS as error:
        hint = no_worker_hint(read_settings())
        raise CommandError(UNAVAILABLE, f"no worker answers for the handover of {handle.id}: {error}", hint) from None
    if why:
        hint = "find out who started this workflow, and end it"
        raise CommandError(FAILED, f"{handle.id} answers with a handover that no change gives out ({why})", hint)
    return found


async def heartbeat(client: Client, run: Run) -> tuple[SyncProgress | None, str]:
    """The live figures and the reason of the pending wait. Otherwise the error for which Temporal repeats a look."""
    for pending in run.activities:
        if _rests_after_an_error(pending):
            break
        payloads = pending.heartbeat_details.payloads
        details = await client.data_converter.decode(payloads) if payloads else []
        if details and isinstance(details[0], str):
            return None, details[0]
        try:
            if details and details[0]:
                progress = _PROGRESS.validate_python(details[0])
                return progress, progress.reason
        except ValidationError:
            continue
    for pending in run.activities:
        if pending.last_failure.message:
            error: Any = await client.data_converter.decode_failure(pending.last_failure)  # a plugin may encrypt it
            return None, f"a look fails: {error.message}"
    return None, ""


def _history(run: Run) -> tuple[str, int]:
    return run.run_id, run.info.history_length


async def _view(handle: Handle) -> ChangeView | None:
    try:
        answer: Any = await handle.query("progress", rpc_timeout=_QUERY_DEADLINE)
        return _VIEW.validate_python(answer)
    except QUERY_ERRORS:
        return None


def _is_scheduled(pending: PendingActivityInfo) -> bool:
    """Whether the activity waits for a worker, or for its next attempt."""
    return pending.state == PendingActivityState.PENDING_ACTIVITY_STATE_SCHEDULED


def _rests_after_an_error(pending: PendingActivityInfo) -> bool:
    """Whether an error ended the last attempt, so that its heartbeat is outdated. The death of a worker is no error."""
    return _is_scheduled(pending) and pending.last_failure.HasField("application_failure_info")


def _untaken(pending: PendingActivityInfo | None, known: ChangeStatus | None) -> tuple[str, float]:
    """The value of `ChangeStatus.untaken`. Temporal's stamps can't be compared with this machine's clock."""
    if pending is None:
        return "", 0.0
    attempt = f"{pending.activity_id}/{pending.attempt}"
    return known.untaken if known and known.untaken[0] == attempt else (attempt, time.monotonic())


async def _why_untaken(client: Client, pending: PendingActivityInfo, since: float) -> str:
    """Why no worker has taken the activity, with its task queue. Empty where one may take it at any moment."""
    queue, untaken = pending.activity_options.task_queue.name, ""
    if time.monotonic() - since >= _TAKEN_WITHIN and not _rests_after_an_error(pending):
        untaken = f"no worker has taken {pending.activity_type.name} from the task queue {queue!r} yet"
    try:
        if not queue or await recent_pollers(client, queue, ACTIVITY_TASKS):
            return untaken
    except RPCError as error:
        if is_not_allowed(error):
            return untaken
        raise
    command = f"memberflow worker --serve {queue}"
    return f"no worker polls the task queue {queue!r} of this cluster: `{command}`"
