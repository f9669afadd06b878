"""The polling behind `ok-to-stop`, `retire` and `status --check`, which gate the steps of a rollout."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable

from temporalio.client import Client
from temporalio.service import RPCError

from memberflow.cli.session import connect_with_worker
from memberflow.cli.terminal import MAX_WAIT_WIDTH, print_hint, print_stderr
from memberflow.client.error_conversion import to_command_error
from memberflow.client.errors import REFUSED, UNAVAILABLE, CommandError
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.errors import ClusterUnreachable
from memberflow.membership.reasons.failures import Failure
from memberflow.settings import Settings

#: The reason codes of a status check that fails because the cluster does not serve it.
CLUSTER_UNAVAILABLE = (ClusterUnreachable.__name__, "TimeoutError")
# The waits that normally end without an operator's help.
_BRIEF_WAITS = (Code.VOTER_RECENTLY_STARTED, Code.CERTIFICATES_UNCHECKED, Code.LOCK_GRACE_PERIOD)
# Seconds between the end of one check and the start of the next.
_POLL_INTERVAL = 2.0


async def wait_at_gate(check: Callable[[Client, Settings], Awaitable[CommandError | None]], timeout: float) -> None:
    """
    Repeat `check` until it returns None. After `timeout` seconds, raise its last error.

    `check` returns an error that may pass, and raises one for which waiting cannot help. An outage always may pass: the
    previous host's restart may have caused an election, or taken a worker or Temporal down with it.
    """
    deadline = time.monotonic() + timeout
    connection: tuple[Client, Settings] | None = None
    last_message = ""
    while True:
        try:
            connection = connection or await connect_with_worker()
            error = await check(*connection)
        except (CommandError, RPCError) as cause:
            error = to_command_error(cause)
            if error.reason_code == Failure.WRONG_CLUSTER:
                error.exit_code = REFUSED
            is_outage = error.exit_code == UNAVAILABLE or error.reason_code in CLUSTER_UNAVAILABLE
            if not is_outage:
                raise error from None
        if error is None:
            return
        if not timeout and error.reason_code in _BRIEF_WAITS:
            error.hint = f"try again later, or use --timeout to wait; {error.hint}"
        remaining = deadline - time.monotonic()
        if remaining <= 0:
            raise error
        if error.message != last_message:
            last_message = error.message
            print_stderr(f"Waiting: {error.message}", 2, MAX_WAIT_WIDTH)
            print_hint(error.hint, indent=2)
        await asyncio.sleep(min(_POLL_INTERVAL, remaining))
