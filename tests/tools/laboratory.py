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
from support.harness.dev_server import DevServer
from support.harness.lab import Lab, eventually


@contextmanager
def laboratory(name: str, end_timeout: float | None = None, env: dict[str, str] | None = None) -> Iterator[Lab]:
    """
    Temporal and a worker, whose logs stay in the folder of the laboratory.

    `end_timeout`: as in `Lab`. `env`: the worker's, beside the usual.
    """
    folder = Path(tempfile.mkdtemp(prefix=f"memberflow-{name}-"))
    pauses = ("--dynamic-config-value", "frontend.WorkflowPauseEnabled=true")
    server = DevServer(folder, persistent=True, extra_args=pauses)
    loop = asyncio.new_event_loop()
    loop.run_until_complete(_start(server))
    lab = Lab(server.folder, find_etcd(cache_dir(), lambda text: print(text, file=sys.stderr)), server)
    lab.end_timeout = end_timeout
    lab.write_clusters_file()
    lab.worker = worker = lab.another_worker(env)
    eventually(lambda: "worker runs" in worker.log_text(), "the worker")
    try:
        yield lab
    finally:
        lab.close()
        loop.run_until_complete(server.stop())


async def _start(server: DevServer) -> None:
    await server.start(quiet_runtime())
