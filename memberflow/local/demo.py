"""The demo environment: an etcd cluster behind fault-injecting proxies, a local Temporal dev server, a worker."""

from __future__ import annotations

import asyncio
import json
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from memberflow.local.background import SupervisorConnection, start
from memberflow.local.etcd_cluster import LocalMember, bootstrap, kill_all
from memberflow.local.processes import free_port, start_python

CLUSTER = "demo"
NEW_MEMBER = "etcd-4"

# Seconds. etcd rejects membership changes until the members have been connected for 5 s (HealthInterval in
# server/etcdserver/server.go). The rest is a margin.
_HEALTH_INTERVAL = 5.3


class LossyProxies:
    """
    One proxy in front of each upstream port. Each proxy drops the first response to `method`.

    The proxies run in a single child process, which exits with this one.
    """

    def __init__(self, upstreams: Sequence[int], method: str, directory: Path) -> None:
        ports = [free_port() for _ in upstreams]
        #: The proxies' URLs, in the order of `upstreams`.
        self.urls = [f"http://127.0.0.1:{port}" for port in ports]
        self._log = directory / "proxies.log"
        routes = [f"{port}:{upstream}" for port, upstream in zip(ports, upstreams, strict=True)]
        with self._log.open("wb") as out:
            self._process = start_python(
                "-m", "memberflow.local.relay", method, *routes, stdin=subprocess.PIPE, stdout=out
            )

    def requests(self) -> list[str]:
        """Return "lost" or "passed" for each request to the method, in order."""
        return self._log.read_text().split()

    def stop(self) -> None:
        assert self._process.stdin
        self._process.stdin.close()
        try:
            self._process.wait(5)
        except subprocess.TimeoutExpired:
            self._process.kill()


@dataclass(frozen=True)
class Demo:
    """The demo's processes."""

    #: Three voters, followed by the member that will join. Each is behind a proxy.
    members: list[LocalMember]
    proxies: LossyProxies
    background: SupervisorConnection
    #: When all voters were serving, by `time.monotonic()`.
    serving_since: float

    async def wait_until_reconfigurable(self) -> None:
        """Wait until the cluster is old enough for etcd to accept a membership change."""
        await asyncio.sleep(max(0.0, self.serving_since + _HEALTH_INTERVAL - time.monotonic()))


async def start_demo(binary: Path, directory: Path, cleanup: ExitStack, report: Callable[[str], None]) -> Demo:
    """
    Start the demo's processes, and wait until the cluster is serving.

    `binary` is the etcd executable, `cleanup` stops the processes, and `report` receives progress messages. etcd starts
    first, so that its health interval elapses while Temporal starts.
    """
    report("Starting 3 etcd members behind proxies that drop the MemberPromote response")
    members = [LocalMember(name, binary, directory / name) for name in ("etcd-1", "etcd-2", "etcd-3", NEW_MEMBER)]
    proxies = LossyProxies([member.client_port for member in members], "MemberPromote", directory)
    cleanup.callback(proxies.stop)
    for member, url in zip(members, proxies.urls, strict=True):
        member.advertised = url
    cleanup.callback(kill_all, members)

    def start_cluster() -> float:
        bootstrap(members[:-1], "memberflow-demo")
        return time.monotonic()

    serving = asyncio.get_running_loop().run_in_executor(None, start_cluster)
    serving.add_done_callback(_retrieve_exception)

    report("Starting a local Temporal dev server and a memberflow worker")
    clusters = directory / "clusters.toml"
    clusters.write_text(f"[clusters.{CLUSTER}]\nendpoints = {json.dumps(proxies.urls[:-1])}\n")
    background = start(directory, clusters, report)
    cleanup.callback(background.kill)
    return Demo(members, proxies, background, await serving)


def _retrieve_exception(future: asyncio.Future[float]) -> None:
    """Keep asyncio from logging the future's exception if an interrupt arrives before it is awaited."""
    if not future.cancelled():
        future.exception()
