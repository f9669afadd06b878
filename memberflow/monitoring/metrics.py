"""
The metrics of a worker, in Prometheus' text format, and whether it can do its work.

Temporal's exporter holds them all: the SDK's own, the counter of changes, and the gauges that this
worker measures. It listens on the loopback interface, and the worker's endpoint passes its text on.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import urllib.request
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import asynccontextmanager

from temporalio.client import Client
from temporalio.runtime import PrometheusConfig
from temporalio.service import RPCError

from memberflow.client.connect import ACTIVITY_TASKS, recent_pollers
from memberflow.client.errors import is_not_allowed, summarize_rpc_error
from memberflow.clusters import ClustersFile
from memberflow.membership.model import Member
from memberflow.monitoring.endpoint import serving
from memberflow.monitoring.gauges import Gauge, OpenChanges, ServedClusters

_log = logging.getLogger("memberflow.metrics")

# Seconds between two measurements, until a probe has its answer, and until Temporal's exporter has answered.
_EVERY = 5.0
_ANSWERS_WITHIN = 3.0
_PATIENCE = 4.0

_OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def new_exporter() -> PrometheusConfig:
    """Temporal's exporter, on a free port of the loopback interface."""
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    return PrometheusConfig(
        bind_address=f"127.0.0.1:{port}", counters_total_suffix=True, unit_suffix=True, durations_as_seconds=True
    )


async def _measure(*parts: Callable[[], Awaitable[None]]) -> None:
    """Measures the gauges again and again. A part that fails ends no other part."""
    problem = ""
    while True:
        results = await asyncio.gather(*(part() for part in parts), return_exceptions=True)
        told = "; ".join(f"{type(e).__name__}: {e}" for e in results if isinstance(e, Exception))
        if told and told != problem:
            _log.warning("the metrics could not be measured: %s", told)
        problem = told
        await asyncio.sleep(_EVERY)


@asynccontextmanager
async def serve_metrics(
    address: tuple[str, int] | None,
    exporter: PrometheusConfig | None,
    client: Client,
    clusters: ClustersFile,
    serves: Collection[str],
    members_of: Callable[[str], Collection[Member]],
) -> AsyncIterator[None]:
    """
    Shows metrics and health of a worker at this address until the block ends. None: nothing is shown.

    `members_of`: see `ServedClusters`.
    """
    if address is None or exporter is None:
        yield
        return
    runtime = client.service_client.config.runtime
    assert runtime, "made by this worker"
    meter = runtime.metric_meter
    served = ServedClusters(clusters, serves, meter, members_of)
    ready = Gauge(meter, "memberflow_ready", "1: connected to Temporal and polling. 0: not.", "task_queue")

    async def measure_ready() -> None:
        is_ready = float(not await readiness_problem(client, serves))
        ready.show({(queue,): is_ready for queue in serves})

    async def metrics() -> tuple[str, bool]:
        return await asyncio.to_thread(_exported, f"http://{exporter.bind_address}/metrics"), True

    async def healthz() -> tuple[str, bool]:
        return "ok\n", True

    async def readyz() -> tuple[str, bool]:
        why = await readiness_problem(client, serves)
        return f"{why or 'ok'}\n", not why

    measuring = asyncio.create_task(
        _measure(measure_ready, OpenChanges(client, clusters, meter).measure, lambda: asyncio.to_thread(served.measure))
    )
    try:
        async with serving(address, {"/metrics": metrics, "/healthz": healthz, "/readyz": readyz}):
            yield
    finally:
        measuring.cancel()


def _exported(url: str) -> str:
    with _OPENER.open(url, timeout=_PATIENCE) as answer:
        return str(answer.read().decode())


async def readiness_problem(client: Client, serves: Collection[str]) -> str:
    """
    Why Temporal does not answer this worker, or has not seen it poll a queue that it serves. Empty: it is ready.

    A worker that may not ask about its queues counts as ready.
    """
    try:
        async with asyncio.timeout(_ANSWERS_WITHIN):
            for queue in serves:
                if client.identity not in await recent_pollers(client, queue, ACTIVITY_TASKS):
                    return f"Temporal has not seen this worker poll the task queue {queue!r} yet"
    except TimeoutError:
        return f"Temporal has not answered within {_ANSWERS_WITHIN:.0f} s"
    except RPCError as error:
        if not is_not_allowed(error):
            return f"Temporal does not answer: {summarize_rpc_error(error)}"
    return ""
