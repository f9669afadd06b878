"""A laboratory of real parts for programs that are no tests."""

from __future__ import annotations

import asyncio
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from memberflow.local.binary import find_etcd
from memberflow.settings import cache_dir, quiet_runtime
from support.harness.core import Harness, eventually
from support.harness.dev_server import DevServer


@contextmanager
def laboratory(name: str, abort_timeout: float | None = None, env: dict[str, str] | None = None) -> Iterator[Harness]:
    """
    Temporal and a worker, whose logs stay in the folder of the laboratory.

    `abort_timeout`: as in `Lab`. `env`: the worker's, beside the usual.
    """
    folder = Path(tempfile.mkdtemp(prefix=f"memberflow-{name}-"))
    pauses = ("--dynamic-config-value", "frontend.WorkflowPauseEnabled=true")
    server = DevServer(folder, persistent=True, extra_args=pauses)
    loop = asyncio.new_event_loop()
    loop.run_until_complete(_start(server))
    harness = Harness(server.directory, find_etcd(cache_dir(), lambda text: print(text, file=sys.stderr)), server)
    harness.abort_timeout = abort_timeout
    harness.write_clusters_file()
    harness.worker = worker = harness.start_extra_worker(env)
    eventually(lambda: "worker started" in worker.log_text(), "the worker")
    try:
        yield harness
    finally:
        harness.close()
        loop.run_until_complete(server.stop())


async def _start(server: DevServer) -> None:
    await server.start(quiet_runtime())
