"""A Temporal dev server for tests."""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from pathlib import Path

from temporalio.client import Client
from temporalio.runtime import Runtime
from temporalio.service import RPCError

from memberflow.client.converter import DATA_CONVERTER
from memberflow.local.processes import ChildProcess, free_port, isolated_environment
from memberflow.local.programs import TEMPORAL, find_program
from memberflow.local.temporal_server import database_args, server_command


@cache
def temporal_cli() -> str:
    """Return the path of the Temporal CLI that the tests use."""
    return str(find_program(TEMPORAL, partial(print, file=sys.stderr)))


@dataclass
class DevServer:
    """A dev server like that of `memberflow up`, but listening on a plain TCP port."""

    directory: Path
    #: Whether to store data in a file, so that the server can be killed and restarted.
    persistent: bool = False
    #: Additional arguments for `temporal server start-dev`.
    extra_args: Sequence[str] = ()
    port: int = field(default_factory=free_port)
    ui_port: int = field(default_factory=free_port)
    #: The most recent process, or None before the first start.
    process: ChildProcess | None = None
    #: None until the server has been started.
    client: Client | None = None

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    @property
    def ui(self) -> str:
        return f"http://127.0.0.1:{self.ui_port}"

    async def start(self, runtime: Runtime | None = None, timeout: float = 60.0) -> Client:
        """Start the server, and wait until it responds."""
        self.directory.mkdir(parents=True, exist_ok=True)
        process = self.start_process()
        deadline = time.monotonic() + timeout
        while True:
            try:
                self.client = await self._connect(runtime)
                return self.client
            except (RuntimeError, RPCError) as error:
                if process.exit_code() is not None or time.monotonic() > deadline:
                    message = f"Temporal's dev server is not responding: {error}\n{process.last_lines()}"
                    raise AssertionError(message) from error
                await asyncio.sleep(0.1)

    def start_process(self) -> ChildProcess:
        """Start the server without waiting for it."""
        database = database_args(self.directory) if self.persistent else ()
        command = server_command(temporal_cli(), self.port, self.ui_port, *database, *self.extra_args)
        self.process = ChildProcess(command, self.directory / "temporal.log", isolated_environment(self.directory))
        return self.process

    async def stop(self) -> None:
        if self.process:
            self.process.terminate()

    def kill(self) -> None:
        assert self.process
        self.process.kill()

    async def _connect(self, runtime: Runtime | None) -> Client:
        client = await Client.connect(self.address, data_converter=DATA_CONVERTER, runtime=runtime)
        await client.count_workflows("")  # the namespace and its visibility come up last
        return client
