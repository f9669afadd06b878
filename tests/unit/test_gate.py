"""What `ok-to-stop`, `retire` and `status --check` wait for, and the advice that they add to a wait."""

from __future__ import annotations

from contextlib import nullcontext
from unittest.mock import AsyncMock

import pytest
from temporalio.service import RPCError, RPCStatusCode

from memberflow.cli import gate
from memberflow.client.errors import REFUSED, CommandError
from memberflow.membership.reasons.codes import Code


@pytest.mark.parametrize("timeout", [0, 0.01])
@pytest.mark.parametrize(
    ("code", "ends_by_itself"),
    [(Code.CERTIFICATES_UNCHECKED, True), (Code.LOCK_GRACE_PERIOD, True), (Code.VOTER_DOWN, False)],
)
async def test_timeout_is_suggested_only_if_it_is_missing_and_would_help(monkeypatch, code, ends_by_itself, timeout):
    async def check(*_):
        return CommandError(REFUSED, "not yet", "the rule's hint", code)

    monkeypatch.setattr(gate, "connect_with_worker", AsyncMock(return_value=(None, None)))
    with pytest.raises(CommandError, match="not yet") as caught:
        await gate.wait_at_gate(check, timeout)
    assert caught.value.hint.endswith("the rule's hint")
    assert ("--timeout" in caught.value.hint) == (ends_by_itself and not timeout)


@pytest.mark.parametrize(
    ("status", "message", "is_outage"),
    [
        (RPCStatusCode.UNKNOWN, "transport error", True),
        (RPCStatusCode.INTERNAL, "h2 protocol error: http2 error", True),
        (RPCStatusCode.UNKNOWN, "something else", False),
    ],
)
async def test_connection_that_a_proxy_drops_is_an_outage(monkeypatch, status, message, is_outage):
    check = AsyncMock(side_effect=[RPCError(message, status, b""), None])
    monkeypatch.setattr(gate, "connect_with_worker", AsyncMock(return_value=(None, None)))
    monkeypatch.setattr(gate, "_POLL_INTERVAL", 0)
    with nullcontext() if is_outage else pytest.raises(CommandError, match="rejected the request"):
        await gate.wait_at_gate(check, 60)
    assert check.await_count == (2 if is_outage else 1)
