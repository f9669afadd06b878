"""Fake etcd clusters with a real Temporal server and worker, on which many joins run at once."""

from __future__ import annotations

import asyncio
import shutil
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from urllib.request import urlopen

from temporalio.client import Client, WorkflowFailureError, WorkflowHandle
from temporalio.common import Priority

from memberflow.local.processes import free_port
from memberflow.payloads.ids import WORKFLOW_TYPES, change_id
from memberflow.payloads.queues import TASK_QUEUE, fairness_key
from memberflow.payloads.requests import JoinRequest
from memberflow.settings import quiet_runtime
from support.harness.dev_server import DevServer
from support.harness.worker_process import WorkerProcess
from tools.scale.fake_etcd import FakeCluster, FakeEtcd
from tools.scale.usage import Usage, read_usage

# Seconds to wait for any condition, such as all learners being added.
WAIT_TIMEOUT = 900
# The number of joins whose history lengths are sampled.
SAMPLE_SIZE = 20
# The number of concurrent requests to start a join.
MAX_CONCURRENT_STARTS = 50
# The port in the first new member's peer URL. Nothing listens on these ports.
FIRST_PEER_PORT = 10000

JoinHandle = WorkflowHandle[object, object]


@dataclass(frozen=True)
class Snapshot:
    """The values of all counters at one point in time."""

    at: float
    worker: Usage
    temporal: Usage
    etcd_requests: int
    temporal_requests: float
    #: The mean history length of the sampled joins.
    history_events: float


class Testbed:
    """A number of fake clusters, with a dedicated Temporal dev server and worker."""

    def __init__(self, clusters: int, server_args: tuple[str, ...] = ()) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="memberflow-scale-", dir=tmpfs_directory()))
        self.etcd = FakeEtcd(clusters)
        self._metrics_port = free_port()
        arguments = ("--metrics-port", str(self._metrics_port), *server_args)
        self.server = DevServer(self.directory, persistent=True, extra_args=arguments)
        self.worker = WorkerProcess(self.directory, self.server.address, self.directory / "clusters.toml")
        self.joins: list[JoinHandle] = []

    async def start(self, more_tables: str = "") -> None:
        """Start everything. `more_tables` is appended to the worker's clusters file."""
        await self.etcd.start()
        tables = (
            f'[clusters.{c.name}]\nendpoints = ["{c.url}"]\n'
            f'[clusters.{c.name}.policy]\nstart_timeout = "24h"\nchange_timeout = "48h"\n'
            for c in self.etcd.clusters
        )
        (self.directory / "clusters.toml").write_text("".join(tables) + more_tables)
        self.client: Client = await self.server.start(quiet_runtime())
        self.worker.start()
        await wait_until(lambda: "worker started" in self.worker.log_text(), "the worker to start")

    async def stop(self) -> None:
        await asyncio.to_thread(self.worker.kill)
        await self.server.stop()
        await self.etcd.stop()
        shutil.rmtree(self.directory)  # it takes up memory

    async def start_joins(self, count: int) -> None:
        """Start `count` joins, distributed round-robin over the clusters."""
        semaphore = asyncio.Semaphore(MAX_CONCURRENT_STARTS)

        async def start(number: int) -> JoinHandle:
            async with semaphore:
                return await self.start_join(self.etcd.clusters[number % len(self.etcd.clusters)], number)

        self.joins = list(await asyncio.gather(*(start(number) for number in range(count))))

    async def start_join(self, cluster: FakeCluster, number: int) -> JoinHandle:
        url = f"http://127.0.0.3:{FIRST_PEER_PORT + number}"
        request = JoinRequest(cluster=cluster.name, name=f"new-{number}", peer_urls=(url,))
        return await self.client.start_workflow(
            WORKFLOW_TYPES["join"],
            request,
            id=change_id(cluster.name, "join", request.subject),
            task_queue=TASK_QUEUE,
            priority=Priority(fairness_key=fairness_key(cluster.name)),
        )

    def cpu_seconds(self) -> tuple[float, float]:
        """Return the CPU time that the worker and Temporal have used so far."""
        worker, temporal = self.usage()
        return worker.cpu_seconds, temporal.cpu_seconds

    def usage(self) -> tuple[Usage, Usage]:
        """Return the resource usage of the worker and of Temporal."""
        assert self.worker.process
        assert self.server.process
        return read_usage(self.worker.process.pid), read_usage(self.server.process.pid)

    async def snapshot(self) -> Snapshot:
        history_lengths = [(await handle.describe()).history_length for handle in self.sampled_joins]
        worker, temporal = self.usage()
        return Snapshot(
            at=time.monotonic(),
            worker=worker,
            temporal=temporal,
            etcd_requests=sum(self.etcd.requests.values()),
            temporal_requests=await asyncio.to_thread(self._temporal_requests),
            history_events=sum(history_lengths) / len(history_lengths),
        )

    @property
    def sampled_joins(self) -> list[JoinHandle]:
        return self.joins[:: max(1, len(self.joins) // SAMPLE_SIZE)][:SAMPLE_SIZE]

    def _temporal_requests(self) -> float:
        """Return the number of requests that Temporal's frontend has received, including long polls."""
        return self.frontend_counter("service_requests")

    def frontend_counter(self, counter: str) -> float:
        """Return the sum over all series of a counter of Temporal's frontend."""
        with urlopen(f"http://127.0.0.1:{self._metrics_port}/metrics", timeout=10) as response:
            lines = response.read().decode().splitlines()
        series = (line for line in lines if line.startswith(f"{counter}{{") and '"frontend"' in line)
        return sum(float(line.rsplit(" ", 1)[1]) for line in series)


async def wait_until(condition: Callable[[], object], description: str) -> None:
    deadline = time.monotonic() + WAIT_TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {WAIT_TIMEOUT} s for {description}")
        await asyncio.sleep(0.02)


async def wait_until_closed(change: JoinHandle) -> None:
    with suppress(WorkflowFailureError):
        await change.result()


def tmpfs_directory() -> str | None:
    """Return a directory in memory, or None if there is none. On disk, Temporal's SQLite syncs after each event."""
    return "/dev/shm" if Path("/dev/shm").is_dir() else None
