"""Measures `memberflow status` with many clusters. Their names share a few real clusters of three members."""

from __future__ import annotations

import asyncio
import json
import socket
import sys
import time
from contextlib import ExitStack
from pathlib import Path

from memberflow.local.etcd_cluster import LocalMember, bootstrap, kill_all
from memberflow.local.processes import clean_environment
from memberflow.local.programs import ETCD, find_program
from tools.scale.testbed import Testbed

CLUSTERS, UNREACHABLE, REAL_CLUSTERS = 100, 10, 3
RUNS = 3
# The longest acceptable duration of the command, in seconds.
TARGET = 15


async def measure_status() -> str:
    """Return a sentence with the duration of each run. The first one includes the worker's connection setup."""
    testbed = Testbed(0)
    with ExitStack() as stack:
        endpoints = [urls for n in range(REAL_CLUSTERS) for urls in _start_cluster(testbed.directory / f"{n}", stack)]
        # These ports accept connections and never respond, so every request waits for its timeout.
        for _ in range(UNREACHABLE):
            listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(3)]
            endpoints.append([f"http://127.0.0.1:{listener.getsockname()[1]}" for listener in listeners])
        await testbed.start("".join(f"[clusters.c{n}]\nendpoints = {json.dumps(e)}\n" for n, e in enumerate(endpoints)))
        try:
            seconds = [await _time_status(testbed) for _ in range(RUNS)]
        finally:
            await testbed.stop()
    durations = ", ".join(f"{duration:.1f} s" for duration in seconds)
    return f"`memberflow status` with {CLUSTERS} clusters, {UNREACHABLE} unreachable: {durations} (target: {TARGET} s)"


def _start_cluster(directory: Path, stack: ExitStack) -> list[list[str]]:
    """Start three members, and return their client URLs for each name, since no two names may share an endpoint."""
    binary = find_program(ETCD, print)
    members = [LocalMember(f"etcd-{number}", binary, directory / str(number)) for number in (1, 2, 3)]
    hosts = [f"127.0.0.{1 + number}" for number in range((CLUSTERS - UNREACHABLE) // REAL_CLUSTERS)]
    for member in members:
        member.flags = ("--listen-client-urls=" + ",".join(f"http://{host}:{member.client_port}" for host in hosts),)
    bootstrap(members, directory.name)
    stack.callback(kill_all, members)
    return [[f"http://{host}:{member.client_port}" for member in members] for host in hosts]


async def _time_status(testbed: Testbed) -> float:
    """Run the command, verify that load has not distorted its result, and return its duration in seconds."""
    env, started_at = {**clean_environment(), "TEMPORAL_ADDRESS": testbed.server.address}, time.monotonic()
    command = (sys.executable, "-m", "memberflow", "status")
    process = await asyncio.create_subprocess_exec(*command, env=env, stdout=asyncio.subprocess.PIPE)
    output = (await process.communicate())[0].decode()
    seconds = time.monotonic() - started_at
    cells = [line.split()[1] for line in output.splitlines()[1 : CLUSTERS + 1]]
    assert cells == ["unknown"] * UNREACHABLE + ["3/3"] * (CLUSTERS - UNREACHABLE), output
    return seconds
