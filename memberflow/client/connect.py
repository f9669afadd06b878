"""The connection to Temporal, and the workers that poll there."""

from __future__ import annotations

import asyncio
import getpass
import os
import re
import socket
import time

from temporalio.api.enums.v1 import TaskQueueType
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import DescribeTaskQueueRequest
from temporalio.client import Client
from temporalio.runtime import Runtime
from temporalio.service import HttpConnectProxyConfig, RPCError

from memberflow.client.errors import (
    UNAVAILABLE,
    USAGE,
    CommandError,
    is_not_allowed,
    not_allowed,
    summarize_rpc_error,
    unavailable_hint,
)
from memberflow.client.payloads import DATA_CONVERTER
from memberflow.settings import Settings, quiet_runtime

# Seconds.
CONNECT_DEADLINE = 8.0
# A poll lasts for a minute at most, and the next one begins at once.
_POLLS_WITHIN = 70
WORKFLOW_TASKS = TaskQueueType.TASK_QUEUE_TYPE_WORKFLOW
ACTIVITY_TASKS = TaskQueueType.TASK_QUEUE_TYPE_ACTIVITY


def caller() -> str:
    """`user@host` of this process, for the audit trail. In a container the user may be a number."""
    try:
        user = getpass.getuser()
    except (KeyError, OSError):
        user = str(os.getuid())
    return f"{user}@{socket.gethostname()}"


async def connect(settings: Settings, runtime: Runtime | None = None) -> Client:
    """
    Connects to Temporal within seconds. Without `runtime` it has a runtime without metrics.

    Raises CommandError: with UNAVAILABLE when the server does not answer, with USAGE when it refuses the caller, or
    when none is configured.
    """
    if not settings.address:
        if settings.clusters_file.exists():
            hint = "set TEMPORAL_ADDRESS, or run `memberflow up`, which has a worker of its own"
            raise CommandError(USAGE, "no Temporal is configured", hint)
        hint = "`memberflow setup CLUSTER` writes it. Or set TEMPORAL_ADDRESS, where workers have the file"
        raise CommandError(USAGE, f"there is no clusters file {settings.clusters_file}", hint)
    runtime = runtime or quiet_runtime()
    options = {"identity": f"memberflow {caller()} {os.getpid()}", **settings.temporal}
    if settings.is_local_temporal:
        proxy = HttpConnectProxyConfig(settings.address)
        options |= {"target_host": "temporal:7233", "http_connect_proxy_config": proxy}
    deadline = max(CONNECT_DEADLINE, settings.patience)
    try:
        async with asyncio.timeout(deadline):
            return await Client.connect(**options, data_converter=DATA_CONVERTER, runtime=runtime)
    except ValueError as error:
        hint = "correct the TEMPORAL_* variables, or the profile in TEMPORAL_CONFIG_FILE"
        raise CommandError(USAGE, f"Temporal's configuration: {error}", hint) from None
    except (RuntimeError, TimeoutError, RPCError) as error:
        if is_not_allowed(error):
            raise not_allowed(error) from error
        why = plain_reason(str(error)) or f"no answer within {deadline:.0f} s"
        message = f"Temporal at {settings.address} is out of reach: {why}"
        raise CommandError(UNAVAILABLE, message, unavailable_hint(settings)) from error


def plain_reason(text: str) -> str:
    """The reason in words, from the SDK's dump of its types."""
    if "InvalidContentType" in text:
        return "it speaks no TLS, and TEMPORAL_TLS or a certificate asks for it"
    if "http2 error" in text:
        return "no Temporal answers at this port, or one that wants TLS. The UI has another port than Temporal (7233)"
    found = re.search(r'(?:message|error): "([^"]+)"', text) or re.search(r"Caused by:\s+(.+)", text)
    return found[1] if found else text


async def recent_pollers(
    client: Client, task_queue: str, kind: TaskQueueType.ValueType = WORKFLOW_TASKS
) -> dict[str, str]:
    """
    The workers that poll the queue for this kind of task: their build IDs, by identity.

    Temporal forgets a worker after five minutes. Its time stamps can only be compared with each other, and not with
    this machine's clock. So the last worker of a queue is still in the answer five minutes after its end.
    """
    queue = TaskQueue(name=task_queue)
    request = DescribeTaskQueueRequest(namespace=client.namespace, task_queue=queue, task_queue_type=kind)
    answer = await client.workflow_service.describe_task_queue(request, retry=True)
    last = max((poller.last_access_time.seconds for poller in answer.pollers), default=0)
    return {
        poller.identity: poller.worker_version_capabilities.build_id
        for poller in answer.pollers
        if last - poller.last_access_time.seconds < _POLLS_WITHIN
    }


async def workflow_pollers(client: Client, task_queue: str, patience: float) -> dict[str, str]:
    """As `recent_pollers`, of those that poll for workflows. Waits so many seconds for a worker that is starting."""
    deadline = time.monotonic() + patience
    while True:
        pollers = await recent_pollers(client, task_queue)
        if pollers or time.monotonic() > deadline:
            return pollers
        await asyncio.sleep(0.1)


async def require_worker(client: Client, settings: Settings, hint: str = "") -> str:
    """
    Raises CommandError with UNAVAILABLE when no worker polls the task queue. `hint` is added to the advice.

    Returns why this could not be checked. Empty when it was checked. A caller without the right to ask goes on all the
    same.
    """
    try:
        if await workflow_pollers(client, settings.task_queue, settings.patience):
            return ""
    except RPCError as error:
        if is_not_allowed(error) or error.status.name == "UNIMPLEMENTED":
            return f"cannot check whether a worker polls {settings.task_queue!r}: {summarize_rpc_error(error)}"
        raise
    raise CommandError(
        UNAVAILABLE,
        f"no worker polls the task queue {settings.task_queue!r} in namespace {settings.namespace!r}",
        "; ".join(part for part in (no_worker_hint(settings), hint) if part),
    )


def no_worker_hint(settings: Settings) -> str:
    """The next step where no worker answers."""
    return unavailable_hint(settings) if settings.is_local_temporal else "start one with `memberflow worker`"
