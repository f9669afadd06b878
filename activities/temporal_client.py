"""The questions of activities to Temporal itself, from threads as well as from the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar

from temporalio import activity
from temporalio.client import AsyncActivityCancelledError, Client
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError, RPCStatusCode

from memberflow.client.runs import find, holds_lock
from memberflow.messages.ids import lock_id

T = TypeVar("T")

# Seconds for a question whose answer is wanted at once.
_ASK_DEADLINE = 3.0


class TemporalClient:
    """A client and the event loop that it belongs to. It must be created on that loop."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self._loop = asyncio.get_running_loop()

    def call(self, question: Coroutine[Any, Any, T]) -> T:
        """
        The answer to `question`, for a caller in a thread.

        Raises TimeoutError where no answer comes soon. It cancels the question then, to spare a busy Temporal.
        """
        future = asyncio.run_coroutine_threadsafe(question, self._loop)
        try:
            return future.result(_ASK_DEADLINE)
        except TimeoutError:
            future.cancel()
            raise

    def call_or_default(self, question: Coroutine[Any, Any, T], otherwise: T, instead: str = "") -> T:
        """
        The answer of Temporal, or `otherwise` where it gives none: that must not stop a change.

        Where the wrong member could be removed without the answer, `instead` says what a person can do. Then this
        raises an ApplicationError with the cause and that text.
        """
        try:
            return self.call(question)
        except Exception as error:
            cause = str(error) or f"no full answer within {_ASK_DEADLINE:.0f} s"
            told = f"Temporal does not tell about other changes: {cause}"
            if instead:
                raise ApplicationError(f"{told}. {instead}", type="NoRecord") from error
            activity.logger.warning(told)
            return otherwise

    async def reason_not_to_send(self, cluster: str, sent_to: str) -> tuple[str, bool]:
        """
        Why an act must not send its call, and whether that is because its change lost the turn. Empty: it may.

        The act asks right before its call. An act that timed out while its worker was frozen learns here that Temporal
        gave it up. An act whose change was cancelled learns that it is not wanted any more. The question is a
        heartbeat: it also names to Temporal the member that is about to be sent the call.
        """
        info, details = activity.info(), ("the call is sent", sent_to)
        beat, lock = await asyncio.gather(
            self.cancellation_reason(info.task_token, "the act", *details), find(self.client, lock_id(cluster))
        )
        if beat:
            return beat, False
        is_mine = await holds_lock(self.client, lock, info.workflow_run_id or "")
        return ("", False) if is_mine else ("this change does not have the turn", True)

    async def cancellation_reason(self, task_token: bytes, what: str, *details: object) -> str:
        """
        Why the activity of this token is not wanted any more, though its worker may not know yet. Empty if wanted.

        The question is a heartbeat, which carries `details`.
        """
        try:
            await self.client.get_async_activity_handle(task_token=task_token).heartbeat(*details)
        except AsyncActivityCancelledError:
            return f"{what} was cancelled"
        except RPCError as error:
            if error.status is RPCStatusCode.NOT_FOUND:
                return f"{what} took too long, so Temporal gave it up"
            raise
        return ""
