"""
Measures the cost of a join against a baseline.

The baseline is a naive client that adds a learner, starts it, and sends MemberPromote every 100 ms. An observer polls
the new member and the voters every few milliseconds, bypassing the relays, so that both are timed in the same way. Each
memberflow run uses a new worker, so that its connections are counted too.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from threading import Thread

import grpc

from memberflow.client.connect import workflow_pollers
from memberflow.client.start import start
from memberflow.etcd.stubs import rpc_pb2
from memberflow.etcd.transport.connection import etcd3
from memberflow.local.etcd_cluster import LocalMember
from memberflow.payloads.queues import TASK_QUEUE
from memberflow.payloads.requests import JoinRequest
from memberflow.settings import Settings
from support.fake_etcd.scenarios import wait_for_member_env
from support.harness.core import Cluster, Harness
from support.harness.naive_client import naive_join
from support.harness.relay import Fault, FaultKind
from tools.bench.tables import print_table, summarize

# gRPC options with which the observer notices within milliseconds that a member has started.
FAST_RECONNECT = {"grpc.initial_reconnect_backoff_ms": 10, "grpc.max_reconnect_backoff_ms": 10}.items()
# "result" is the moment at which the client receives the outcome of the join.
DURATION_COLUMNS = ("start → serving", "serving → voter", "start → voter", "start → result", "response lost → result")
COUNT_COLUMNS = ("adds sent", "promotions sent", "all requests", "failed RPCs", "connections", "history events")
SUMMARY_COLUMNS = ("start → voter", "promotions sent", "all requests", "connections")

#: The monotonic time of each named event in a run.
Timestamps = dict[str, float]
FaultInjector = Callable[[Cluster, Timestamps], None]


class Observer:
    """Records when a new member first serves a request, and when the cluster first lists it as a voter."""

    def __init__(self, cluster: Cluster, new: LocalMember) -> None:
        self._threads = [Thread(target=poll, daemon=True) for poll in (self._poll_serving, self._poll_voter)]
        self._clients = [
            etcd3.client("127.0.0.1", m.client_port, grpc_options=FAST_RECONNECT) for m in (new, *cluster.members[:3])
        ]
        self._new = new
        self.serving_at = self.voter_at = 0.0

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def wait(self, timeout: float) -> None:
        """Wait until both times have been recorded."""
        for thread in self._threads:
            thread.join(timeout)
        for client in self._clients:
            client.close()

    def _poll_serving(self) -> None:
        while not self._is_serving():
            time.sleep(0.005)
        self.serving_at = time.monotonic()

    def _poll_voter(self) -> None:
        while not self._is_voter():
            time.sleep(0.005)
        self.voter_at = time.monotonic()

    def _is_serving(self) -> bool:
        try:
            return bool(self._clients[0].maintenancestub.Status(rpc_pb2.StatusRequest(), timeout=0.2))
        except grpc.RpcError:
            return False

    def _is_voter(self) -> bool:
        for client in self._clients[1:]:
            try:
                members = client.clusterstub.MemberList(rpc_pb2.MemberListRequest(), timeout=0.2).members
            except grpc.RpcError:
                continue
            return any(self._new.peer_url in m.peerURLs and not m.isLearner for m in members)
        return False


@dataclass
class Measurement:
    """The durations and request counts of one join."""

    #: Seconds, keyed by the entries of DURATION_COLUMNS.
    durations: dict[str, float]
    history_events: int = 0
    #: The number of requests that reached etcd, by gRPC method or HTTP path.
    requests: Counter[str] = field(default_factory=Counter)
    failed_rpcs: int = 0
    connections: int = 0

    def count_traffic(self, cluster: Cluster) -> None:
        """Count the requests and connections that the relays recorded."""
        recorded = [request for relay in cluster.relays.values() for request in relay.calls]
        self.requests = Counter(request.method for request in recorded if request.forwarded)
        self.failed_rpcs = sum(request.code not in ("", "OK") for request in recorded)
        self.connections = sum(relay.connections for relay in cluster.relays.values())

    @property
    def counts(self) -> tuple[int, ...]:
        """The values for COUNT_COLUMNS."""
        adds, promotes = self.requests["MemberAdd"], self.requests["MemberPromote"]
        return adds, promotes, self.requests.total(), self.failed_rpcs, self.connections, self.history_events


@dataclass(frozen=True)
class Case:
    """One row of the results: the state of the cluster, the injected fault, and which client performs the join."""

    name: str
    inject_fault: FaultInjector = lambda cluster, timestamps: None
    #: The amount of data, and the number of small keys, that the cluster holds before the join.
    megabytes: int = 0
    keys: int = 0
    #: Seconds between the publication of the member env and the start of the new member.
    start_delay: float = 0.0
    #: Whether the naive client performs the join instead of memberflow.
    baseline: bool = False
    #: Whether the row is measured only if it is selected.
    optional: bool = False


def lose_promote_response(kind: FaultKind) -> FaultInjector:
    """Return an injector that lets MemberPromote take effect, and then drops or replaces its response."""

    def inject(cluster: Cluster, timestamps: Timestamps) -> None:
        def record() -> None:
            timestamps.setdefault("response lost", time.monotonic())

        cluster.inject(Fault("MemberPromote", kind, on_response=record))

    return inject


def kill_leader_on_promote(cluster: Cluster, timestamps: Timestamps) -> None:
    leader = cluster.leader()
    cluster.relays[leader.name].inject(Fault("MemberPromote", "pass", on_request=leader.kill))


CASES = (
    Case("baseline, empty cluster", baseline=True),
    Case("join, empty cluster"),
    Case("join, promote response lost", lose_promote_response("lose")),
    Case("join, UNAVAILABLE after promote", lose_promote_response("unavailable"), optional=True),
    Case("join, leader killed during promote", kill_leader_on_promote),
    Case("baseline, index 200", keys=200, baseline=True, optional=True),
    Case("join, index 200", keys=200, optional=True),
    Case("join, index 200, promote response lost", lose_promote_response("lose"), keys=200, optional=True),
    Case("join, member starts after a minute", keys=200, start_delay=60.0, optional=True),
    Case("baseline, 100 MB", megabytes=100, baseline=True),
    Case("join, 100 MB", megabytes=100),
    Case("baseline, 300,000 keys", keys=300_000, baseline=True, optional=True),
    Case("join, 300,000 keys", keys=300_000),
)


async def measure(harness: Harness, case: Case) -> Measurement:
    cluster = harness.cluster()
    harness.write_clusters_file()
    if case.megabytes and not is_filled(cluster):
        await asyncio.to_thread(cluster.fill, case.megabytes)
    if case.keys:
        await asyncio.to_thread(put_keys, cluster, case.keys)
    new = cluster.new_member()
    timestamps: Timestamps = {}
    case.inject_fault(cluster, timestamps)
    observer = Observer(cluster, new)
    observer.start()
    history_events = 0
    if case.baseline:
        assert await asyncio.to_thread(naive_join, cluster, new) == "promoted"
    else:
        history_events = await run_join(harness, cluster, new, timestamps, case.start_delay)
    await asyncio.to_thread(observer.wait, 20)
    measurement = Measurement(compute_durations(new, observer, timestamps), history_events)
    measurement.count_traffic(cluster)
    await asyncio.to_thread(harness.clean_up)
    return measurement


def put_keys(cluster: Cluster, keys: int) -> None:
    """Write small keys: one per raft entry, or 100 per transaction if there are more than 1000."""
    cluster.single_use = True
    client = cluster.client(cluster.leader())
    batch_size = 100 if keys > 1000 else 1
    for first in range(0, keys, batch_size):
        puts = [client.transactions.put(f"key/{number}", "value") for number in range(first, first + batch_size)]
        client.transaction([], puts, [])
    client.close()


def is_filled(cluster: Cluster) -> bool:
    """Return whether an earlier run has already filled this cluster with data."""
    client = cluster.client(cluster.members[0])
    try:
        return client.get("fill/0")[0] is not None
    finally:
        client.close()


async def run_join(
    harness: Harness, cluster: Cluster, new: LocalMember, timestamps: Timestamps, start_delay: float
) -> int:
    """Run the join on a new worker, and return the number of events in its workflow history."""
    settings = Settings(TASK_QUEUE, harness.clusters_file, {"target_host": harness.server.address})
    worker = harness.start_extra_worker()
    try:
        assert await workflow_pollers(harness.server.client, settings.task_queue, startup_timeout=30)
        for relay in cluster.relays.values():
            relay.calls.clear()
            relay.connections = 0
        request = JoinRequest(cluster=cluster.name, name=new.name, peer_urls=(new.peer_url,))
        handle, _ = await start(harness.server.client, settings, request)
        member_env = await wait_for_member_env(handle)
        await asyncio.sleep(start_delay)
        new.start(member_env.env())
        outcome = await handle.result()
        timestamps["result"] = time.monotonic()
        assert outcome["outcome"] == "promoted", outcome
        # The lock needs a worker in order to close. Otherwise the next run would queue, and repeat its preflight.
        await harness.server.client.get_workflow_handle(cluster.lock_id).result()
        return (await handle.describe()).history_length
    finally:
        await asyncio.to_thread(worker.stop)


def compute_durations(new: LocalMember, observer: Observer, timestamps: Timestamps) -> dict[str, float]:
    durations = {
        "start → serving": observer.serving_at - new.started_at,
        "serving → voter": observer.voter_at - observer.serving_at,
        "start → voter": observer.voter_at - new.started_at,
    }
    if "result" in timestamps:
        durations["start → result"] = timestamps["result"] - new.started_at
    if "response lost" in timestamps:
        durations["response lost → result"] = timestamps["result"] - timestamps["response lost"]
    return durations


def summarize_runs(runs: list[Measurement]) -> dict[str, str]:
    """Return the cells of a row, by column. Each method has a column with its number of requests."""
    cells = {c: summarize([run.durations[c] for run in runs if c in run.durations]) for c in DURATION_COLUMNS}
    for column, counts in zip(COUNT_COLUMNS, zip(*(run.counts for run in runs), strict=True), strict=True):
        cells[column] = summarize(counts, "{:.0f}")
    for method in {method for run in runs for method in run.requests}:
        cells[method] = summarize([run.requests[method] for run in runs], "{:.0f}")
    return cells


async def compare_joins(harness: Harness, runs: int, row_filters: list[str]) -> None:
    """Measure and print the rows whose name contains one of `row_filters`, or else those that are not optional."""
    cases = [c for c in CASES if (any(text in c.name for text in row_filters) if row_filters else not c.optional)]
    rows = {case.name: summarize_runs([await measure(harness, case) for _ in range(runs)]) for case in cases}
    columns = (*DURATION_COLUMNS, *COUNT_COLUMNS)
    for title, headings in (
        (f"The cost of a join ({runs} runs)", SUMMARY_COLUMNS),
        ("Details", [column for column in columns if column not in SUMMARY_COLUMNS]),
        ("Requests by method", sorted({column for cells in rows.values() for column in cells} - {*columns})),
    ):
        body = ((name, *(cells.get(column, "0") for column in headings)) for name, cells in rows.items())
        print_table(title, ("", *headings), body)
