"""
Benchmark changes on real etcd and Temporal, and print the Markdown tables of docs/benchmarks.md.

`make bench SECTIONS="clients endpoints joins"` selects sections, and `RUNS=9` sets the number of runs per row. In
`joins`, `ROWS="index 200;a minute"` selects the rows whose name contains one of these strings, also among those that
are not measured by default. Exits with code 1 if an outdated endpoint delays a replacement too much.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import platform
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from memberflow.cli.terminal import print_stderr
from memberflow.local.programs import ETCD, find_program
from memberflow.settings import quiet_runtime
from support.harness.core import Harness, eventually
from support.harness.dev_server import DevServer
from tools.bench.clients import compare_procedures
from tools.bench.endpoints import MAX_RATIO, compare_endpoints
from tools.bench.joins import compare_joins

DEFAULT_RUNS = {"clients": 5, "endpoints": 5, "joins": 3}


@contextmanager
def running_worker(harness: Harness) -> Iterator[None]:
    harness.write_clusters_file()
    worker = harness.start_extra_worker()
    try:
        eventually(lambda: "worker started" in worker.log_text(), "the worker")
        yield
    finally:
        harness.clean_up()
        worker.stop()


async def run_sections(harness: Harness, runs: dict[str, int], row_filters: list[str]) -> int:
    """Measure the sections in `runs`, and return the exit code."""
    ratio = 0.0
    if "clients" in runs:
        with running_worker(harness):
            compare_procedures(harness, runs["clients"])
    if "endpoints" in runs:
        with running_worker(harness):
            ratio = compare_endpoints(harness, runs["endpoints"])
    if "joins" in runs:
        await compare_joins(harness, runs["joins"], row_filters)
    if ratio > MAX_RATIO:
        print_stderr(f"Error: an outdated endpoint made a replacement {ratio:.2f} times as slow (limit: {MAX_RATIO}).")
        return 1
    return 0


async def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sections", nargs="+", choices=DEFAULT_RUNS, default=DEFAULT_RUNS)
    parser.add_argument("--runs", type=int, help=f"the number of runs per row (default: {DEFAULT_RUNS})")
    parser.add_argument("--rows", type=lambda text: text.split(";"), default=[], help="the rows of `joins`")
    options = parser.parse_args()
    runs = {section: options.runs or DEFAULT_RUNS[section] for section in options.sections}
    print(f"Times are in seconds, as median (min to max); {os.cpu_count()} cores, {platform.machine()}", flush=True)
    with tempfile.TemporaryDirectory(prefix="memberflow-bench-") as directory:
        server = DevServer(Path(directory))
        harness = Harness(server.directory, find_program(ETCD, print_stderr), server)
        try:
            await server.start(quiet_runtime())
            return await run_sections(harness, runs, options.rows)
        finally:
            harness.close()
            await server.stop()


if __name__ == "__main__":
    sys.exit(asyncio.run(main()))
