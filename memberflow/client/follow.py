"""Follows a change to its end, across its resets and restarts of the server."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import timedelta

from temporalio.client import Client, WorkflowFailureError
from temporalio.service import RPCError

from memberflow.client.change_status import ChangeStatus, read_change_status
from memberflow.client.errors import UNAVAILABLE, CommandError, describe_outage, is_no_namespace, is_not_allowed
from memberflow.client.runs import Handle

# Seconds. A server or a worker that is away for longer than _SILENCE is mentioned. After _GIVE_UP a server is given up.
_SILENCE = 5.0
_GIVE_UP = 60.0


@dataclass(frozen=True)
class TemporalUnavailable:
    """Temporal has not answered for some seconds. Following goes on. The text comes after its name."""

    message: str


async def follow(
    client: Client, handle: Handle, timeout: timedelta | None = None
) -> AsyncGenerator[ChangeStatus | TemporalUnavailable]:
    """
    Yields each look at the change. The last one has its `end`.

    It stops after `timeout`, but never before its first look. Raises CommandError with UNAVAILABLE when the server
    stays away.
    """
    clock = asyncio.get_running_loop().time
    begun = answered = heard = clock()
    seen: ChangeStatus | None = None
    end: asyncio.Task[None] | None = None
    try:
        while True:
            calls = 1
            try:
                seen = await read_change_status(client, handle, seen)
                answered, calls = clock(), seen.calls
                heard = answered if seen.view or seen.end else heard
                seen = replace(seen, silent=answered - heard > _SILENCE)
                yield seen
                if seen.end:
                    return
            except RPCError as error:
                if text := describe_interruption(error, clock() - answered):
                    yield TemporalUnavailable(text)
            age = clock() - begun
            rest = float("inf") if timeout is None else timeout.total_seconds() - age
            if rest <= 0:
                return
            # A run that was reset has ended, and the change has not. The next poll waits for its new run.
            # For a paused run, Temporal's SDK would poll some fifty times a second.
            is_paused = seen is not None and bool(seen.run.unpause)
            if end and (end.done() or is_paused):
                end.cancel()
                end = None
            elif not is_paused:
                end = end or asyncio.create_task(_until_closed(handle))
            pause = min(poll_interval(age, calls), rest)
            await (asyncio.wait({end}, timeout=pause) if end else asyncio.sleep(pause))
    finally:
        if end:
            end.cancel()


def poll_interval(age: float, calls: int) -> float:
    """
    Seconds until the next look: 0.2 at first, and ever longer.

    `age`: seconds since the first look. `calls`: calls to Temporal in the last one. A change that waits for long costs
    at most one call in two seconds.
    """
    return max(0.2, min(age / 15, 2.4 * calls))


def describe_interruption(error: RPCError, away: float) -> str:
    """
    The text about a server that has not answered for `away` seconds. Empty for a short silence.

    Raises the error, or CommandError with UNAVAILABLE, when waiting longer is useless.
    """
    if is_no_namespace(error) or is_not_allowed(error):
        raise error
    if error.status.name == "NOT_FOUND":
        raise CommandError(UNAVAILABLE, f"the change is gone from Temporal: {error}") from error
    if away > _GIVE_UP:
        raise CommandError(
            UNAVAILABLE,
            f"gave up after {away:.0f} s: Temporal {describe_outage(error)}",
            "the change goes on when the server is back: attach to it with `memberflow watch`",
        ) from error
    return f"{describe_outage(error)}. Trying again" if away > _SILENCE else ""


async def _until_closed(handle: Handle) -> None:
    """Temporal's long poll for the end of a run. RuntimeError: it was paused just now."""
    with suppress(WorkflowFailureError, RPCError, RuntimeError):
        await handle.result()
