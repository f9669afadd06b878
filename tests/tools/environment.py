"""Sets up the test harness for tools that run outside pytest."""

from __future__ import annotations

import asyncio
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from memberflow.local.programs import ETCD, find_program
from memberflow.settings import quiet_runtime
from support.harness.core import Harness, eventually
from support.harness.dev_server import DevServer


@contextmanager
def standalone_harness(
    name: str, abort_timeout: float | None = None, env: dict[str, str] | None = None
) -> Iterator[Harness]:
    """
    Yield a harness with its own Temporal dev server and worker. Their logs are kept in the harness directory.

    `abort_timeout` sets `Harness.abort_timeout`, and `env` holds extra environment variables for the worker.
    """
    directory = Path(tempfile.mkdtemp(prefix=f"memberflow-{name}-"))
    enable_pause = ("--dynamic-config-value", "frontend.WorkflowPauseEnabled=true")
    server = DevServer(directory, persistent=True, extra_args=enable_pause)
    loop = asyncio.new_event_loop()
    loop.run_until_complete(_start(server))
    harness = Harness(server.directory, find_program(ETCD, lambda text: print(text, file=sys.stderr)), server)
    harness.abort_timeout = abort_timeout
    harness.write_clusters_file()
    harness.worker = worker = harness.start_extra_worker(env)
    eventually(lambda: "worker started" in worker.log_text(), "the worker to start")
    try:
        yield harness
    finally:
        harness.close()
        loop.run_until_complete(server.stop())


async def _start(server: DevServer) -> None:
    await server.start(quiet_runtime())
