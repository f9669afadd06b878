"""Noticing that a worker needs a restart, because its credentials or its copy of Temporal's CA are outdated."""

from __future__ import annotations

import asyncio
from datetime import timedelta

from temporalio.client import Client
from temporalio.service import RPCError

from memberflow.client.connect import check_namespace, connect
from memberflow.client.temporal_errors import Kind, TemporalFailure, diagnose
from memberflow.settings import Settings

# The failures that a restart with renewed files can end.
_REJECTIONS = (Kind.ACCESS_DENIED, Kind.PROXY_REJECTED, Kind.UNTRUSTED_SERVER)
# In seconds.
_CHECK_INTERVAL = 5.0
# A rejection may pass, for example while Temporal cannot load the keys of the token's issuer.
_REJECTION_TIMEOUT = 60.0
_REQUEST_TIMEOUT = timedelta(seconds=5)


async def wait_for_rejection(client: Client, settings: Settings) -> TemporalFailure:
    """
    Return an error once the token, the client certificate or the server's has been rejected for a minute in total.

    Only a successful request resets that minute. An outage neither counts nor resets it, because the two can alternate.
    A changed file has no effect, because `settings` has the credentials in use.
    """
    rejected_seconds = 0.0
    while True:
        await asyncio.sleep(_CHECK_INTERVAL)
        failure = await _check_access(client, settings)
        if failure is None:
            rejected_seconds = 0.0
        elif failure.kind in _REJECTIONS:
            if rejected_seconds >= _REJECTION_TIMEOUT:
                return failure
            rejected_seconds += _CHECK_INTERVAL


async def _check_access(client: Client, settings: Settings) -> TemporalFailure | None:
    """Send one request, and return why it failed, or None if it succeeded."""
    try:
        await check_namespace(client, retry=False, timeout=_REQUEST_TIMEOUT)
        return None
    except RPCError as error:
        failure = diagnose(error, settings)
    if settings.uses_tls and failure.kind not in _REJECTIONS:
        # Only a new connection tells a rejected client certificate from an outage.
        try:
            await connect(settings, client.service_client.config.runtime)
        except TemporalFailure as connection_failure:
            return connection_failure
    return failure
