"""
Measure the resource usage of waiting joins: `make scale`, or `make scale JOINS="1 10" QUEUED=30`.

Temporal and the worker are real. The etcd clusters are single-voter fakes in this process, and the new members never
start. Each row is measured for `--window` seconds, after the joins have been waiting for `--warmup` seconds.
Finally, `status.py` measures `memberflow status` with many clusters.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import platform
import resource
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from tools.scale.status import measure_status
from tools.scale.testbed import FIRST_PEER_PORT, WAIT_TIMEOUT, Snapshot, Testbed, wait_until, wait_until_closed

# The frontend's counters of requests that were throttled (for example with BusyWorkflow) and of those that timed out.
ERROR_COUNTERS = ("service_errors_resource_exhausted", "service_errors_context_timeout")
# The ramp-up lasts from the start of the joins until every cluster has a learner.
HEADINGS = (
    *("joins", "ramp-up, s", "ramp-up worker CPU, s", "ramp-up Temporal CPU, s"),
    *("worker CPU, %", "Temporal CPU, %", "worker MB", "Temporal MB", "worker threads", "worker open files"),
    *("etcd requests/s", "Temporal requests/s", "history events/h per join", "lock handoff, s"),
    *("throttled requests", "timed-out requests"),
)


@asynccontextmanager
async def report_progress(testbed: Testbed) -> AsyncIterator[None]:
    """Print the progress and resource usage to stderr every ten seconds."""

    async def report() -> None:
        started_at = time.monotonic()
        while True:
            await asyncio.sleep(10)
            clusters = testbed.etcd.clusters
            learners = sum(bool(cluster.added_at) for cluster in clusters)
            worker, temporal = testbed.usage()
            print(
                f"{time.monotonic() - started_at:.0f} s: {learners} of {len(clusters)} clusters have a learner;"
                f" worker {worker.cpu_seconds:.0f} CPU s, {worker.megabytes:.0f} MB;"
                f" Temporal {temporal.cpu_seconds:.0f} CPU s, {temporal.megabytes:.0f} MB",
                file=sys.stderr,
                flush=True,
            )

    task = asyncio.create_task(report())
    try:
        yield
    finally:
        task.cancel()


async def measure(joins: int, options: argparse.Namespace, *, queued: bool) -> list[str]:
    """Return one table row. If `queued`, all joins target a single cluster; otherwise each has its own."""
    testbed = Testbed(1 if queued else joins)
    await testbed.start()
    try:
        clusters = testbed.etcd.clusters
        started_at, cpu_before = time.monotonic(), testbed.cpu_seconds()
        await testbed.start_joins(joins)
        try:
            async with report_progress(testbed):
                await wait_until(lambda: all(cluster.added_at for cluster in clusters), "all learners to be added")
            ramp_up = f"{time.monotonic() - started_at:.1f}"
        except TimeoutError:
            ramp_up = f"only {sum(bool(cluster.added_at) for cluster in clusters)} learners after {WAIT_TIMEOUT}"
        ramp_up_cpu = [f"{after - before:.1f}" for before, after in zip(cpu_before, testbed.cpu_seconds(), strict=True)]
        async with report_progress(testbed):
            await asyncio.sleep(options.warmup)
        first = await testbed.snapshot()
        await asyncio.sleep(options.window)
        last = await testbed.snapshot()
        return [
            f"{joins} queued" if queued else str(joins),
            ramp_up,
            *ramp_up_cpu,
            *steady_state_cells(first, last, snapshot_requests=len(testbed.sampled_joins)),
            await measure_lock_handoff(testbed) if queued else "-",
            *[f"{await asyncio.to_thread(testbed.frontend_counter, name):.0f}" for name in ERROR_COUNTERS],
        ]
    finally:
        await testbed.stop()


def steady_state_cells(first: Snapshot, last: Snapshot, *, snapshot_requests: int) -> list[str]:
    """Format the usage between two snapshots, excluding the Temporal requests made to take the second one."""
    seconds = last.at - first.at
    return [
        f"{100 * (last.worker.cpu_seconds - first.worker.cpu_seconds) / seconds:.1f}",
        f"{100 * (last.temporal.cpu_seconds - first.temporal.cpu_seconds) / seconds:.1f}",
        f"{last.worker.megabytes:.0f}",
        f"{last.temporal.megabytes:.0f}",
        str(last.worker.threads),
        str(last.worker.open_files),
        f"{(last.etcd_requests - first.etcd_requests) / seconds:.1f}",
        f"{max(0.0, last.temporal_requests - first.temporal_requests - snapshot_requests) / seconds:.1f}",
        f"{3600 * (last.history_events - first.history_events) / seconds:.0f}",
    ]


async def measure_lock_handoff(testbed: Testbed) -> str:
    """
    Cancel the join that holds the cluster lock, and return the seconds until the next join adds its learner.

    The time is measured from the close of the cancelled workflow and, in parentheses, from the removal of its learner.
    """
    [cluster] = testbed.etcd.clusters
    assert len(cluster.added_at) == 1
    holder = testbed.joins[int(cluster.learner.peerURLs[0].rpartition(":")[2]) - FIRST_PEER_PORT]
    await holder.cancel()
    await wait_until(lambda: len(cluster.added_at) == 2, "the next join to add its learner")
    added_at = time.time() - (time.monotonic() - cluster.added_at[1])
    await wait_until_closed(holder)
    closed_at = (await holder.describe()).close_time
    assert closed_at
    return f"{added_at - closed_at.timestamp():.2f} ({cluster.added_at[1] - cluster.removed_at[0]:.2f})"


def raise_open_file_limit() -> None:
    """Raise the limit for this process, which holds the server side of every etcd connection, and its children."""
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))


async def print_table(options: argparse.Namespace) -> None:
    raise_open_file_limit()
    machine = f"{os.cpu_count()} cores, {platform.machine()}"
    print(f"Measured for {options.window:.0f} s after a warm-up of {options.warmup:.0f} s; {machine}\n")
    print("| " + " | ".join(HEADINGS) + " |", "|" + "---|" * len(HEADINGS), sep="\n", flush=True)
    rows = [(joins, False) for joins in options.joins] + [(joins, True) for joins in options.queued]
    for joins, queued in rows:
        print("| " + " | ".join(await measure(joins, options, queued=queued)) + " |", flush=True)
    print(f"\n{await measure_status()}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--joins", type=int, nargs="*", default=[], help="numbers of joins on separate clusters")
    parser.add_argument("--queued", type=int, nargs="*", default=[], help="numbers of joins on a single cluster")
    parser.add_argument("--warmup", type=float, required=True, help="seconds to wait before measuring")
    parser.add_argument("--window", type=float, default=30, help="seconds to measure for")
    asyncio.run(print_table(parser.parse_args()))
    return 0


if __name__ == "__main__":
    sys.exit(main())
