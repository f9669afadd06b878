"""Stand-ins for a failing visibility store, and the wait that they cause."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import Any

from temporalio.service import RPCError, RPCStatusCode

from memberflow.client.change_status import read_pending_wait
from memberflow.client.runs import Run, describe_run
from memberflow.membership.reasons.reason import Reason
from support.fake_etcd.scenarios import Scenario


async def pending_wait(scenario: Scenario, handle) -> Reason | None:
    _, reason = await read_pending_wait(scenario.client, await describe_run(scenario.client, handle))
    return reason


async def lagging_visibility(*_: Any, **__: Any) -> AsyncGenerator[Run]:
    """List no runs, like a visibility store that responds but is still building its index."""
    for run in ():
        yield run


def unavailable_visibility(*_: Any, **__: Any) -> AsyncGenerator[Run]:
    """Fail like a Temporal server that has lost its visibility database."""
    raise RPCError("no connection", RPCStatusCode.UNAVAILABLE, b"")
