"""A Temporal client that activities can use from their threads as well as from the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from dataclasses import dataclass
from typing import Any, TypeVar

from temporalio import activity
from temporalio.client import AsyncActivityCancelledError, Client
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError, RPCStatusCode

from memberflow.client.runs import find_run, holds_lock
from memberflow.client.temporal_errors import summarize_rpc_error
from memberflow.payloads.ids import lock_id

T = TypeVar("T")

# How many seconds a threaded activity waits for Temporal.
_CALL_TIMEOUT = 3.0


@dataclass(frozen=True)
class ReasonNotToSend:
    """Why a mutation must not send its request."""

    message: str
    #: Whether its change has to acquire the cluster lock again.
    lock_lost: bool


class TemporalClient:
    """A Temporal client together with its event loop. It must be created on that loop."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self._loop = asyncio.get_running_loop()

    def call(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """
        Run `coroutine` on the client's event loop and return its result. Call this from an activity's thread.

        Raises TimeoutError after _CALL_TIMEOUT seconds, and cancels the coroutine to avoid loading a busy server.
        """
        future = asyncio.run_coroutine_threadsafe(coroutine, self._loop)
        try:
            return future.result(_CALL_TIMEOUT)
        except TimeoutError:
            future.cancel()
            raise TimeoutError(f"Temporal timed out after {_CALL_TIMEOUT:.0f}s") from None

    def call_or_default(self, lookup: Coroutine[Any, Any, T], default: T) -> T:
        """Run a lookup of other changes like `call`, but return `default` if it fails, so that it blocks no change."""
        try:
            return self.call(lookup)
        except Exception as error:  # noqa: BLE001  (the change can do without the result, whatever has gone wrong)
            activity.logger.warning(_describe_failed_lookup(error))
            return default

    def call_or_fail(self, lookup: Coroutine[Any, Any, T], workaround: str) -> T:
        """
        Run a lookup of other changes like `call`. Use this if the wrong member could be removed without the result.

        Raises a retryable ApplicationError if it fails, whose message gives the cause and the operator's `workaround`.
        """
        try:
            return self.call(lookup)
        except Exception as error:
            message = f"{_describe_failed_lookup(error)}; {workaround}"
            raise ApplicationError(message, type="ChangeLookupFailed") from error

    async def reason_not_to_send(self, cluster: str, recipient_id: str) -> ReasonNotToSend | None:
        """
        Return why a mutation must not send its request, or None if it may.

        A mutation calls this immediately before sending. This is how it learns that Temporal timed it out while its
        worker was frozen, or that its change was cancelled. The check is a heartbeat, so it also records in Temporal
        which member is about to receive the request.
        """
        info = activity.info()
        cancellation_reason, lock = await asyncio.gather(
            self._heartbeat_now(info.task_token, "sending the request", recipient_id),
            find_run(self.client, lock_id(cluster)),
        )
        if cancellation_reason:
            return ReasonNotToSend(cancellation_reason, lock_lost=False)
        if not await holds_lock(self.client, lock, info.workflow_run_id or ""):
            return ReasonNotToSend("this change does not hold the cluster lock", lock_lost=True)
        return None

    async def _heartbeat_now(self, task_token: bytes, *details: object) -> str | None:
        """
        Send a heartbeat directly to the server, and return why the mutation must stop, or None if it may continue.

        The server may know of a cancellation or timeout that has not reached the worker yet.
        """
        try:
            await self.client.get_async_activity_handle(task_token=task_token).heartbeat(*details)
        except AsyncActivityCancelledError:
            return "the mutation was cancelled"
        except RPCError as error:
            if error.status is RPCStatusCode.NOT_FOUND:
                return "the mutation has already timed out in Temporal"
            raise
        return None


def _describe_failed_lookup(error: Exception) -> str:
    cause = summarize_rpc_error(error) if isinstance(error, RPCError) else error
    return f"cannot look up other changes in Temporal ({cause})"
