"""Noticing that Temporal no longer accepts the credentials with which a worker has connected."""

from __future__ import annotations

import asyncio
import time
from datetime import timedelta

from temporalio.client import Client
from temporalio.service import RPCError

from memberflow.client.connect import check_namespace, connect
from memberflow.client.temporal_errors import Kind, TemporalFailure, diagnose, is_access_denied
from memberflow.settings import Settings

# In seconds.
_CHECK_INTERVAL = 5.0
# A denial may pass, for example while Temporal cannot load the keys of the token's issuer.
_DENIAL_TIMEOUT = 60.0
_REQUEST_TIMEOUT = timedelta(seconds=5)


async def wait_for_rejection(client: Client, settings: Settings) -> TemporalFailure:
    """
    Return an error once Temporal rejects the client's certificate, or has denied its requests for a minute.

    An outage never ends the wait. Neither does a changed file, because `settings` has the credentials in use.
    """
    denied_since: float | None = None
    while True:
        await asyncio.sleep(_CHECK_INTERVAL)
        error = await _try_request(client)
        if error and is_access_denied(error):
            denied_since = denied_since or time.monotonic()
            if time.monotonic() - denied_since >= _DENIAL_TIMEOUT:
                return diagnose(error, settings)
            continue
        denied_since = None
        if error and settings.uses_tls and (rejection := await _try_new_connection(client, settings)):
            return rejection


async def _try_request(client: Client) -> RPCError | None:
    try:
        await check_namespace(client, retry=False, timeout=_REQUEST_TIMEOUT)
    except RPCError as error:
        return error
    return None


async def _try_new_connection(client: Client, settings: Settings) -> TemporalFailure | None:
    """Only a new connection tells a rejected certificate from an outage."""
    try:
        await connect(settings, client.service_client.config.runtime)
    except TemporalFailure as failure:
        if failure.kind is Kind.ACCESS_DENIED:
            return failure
    return None
