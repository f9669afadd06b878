"""
Many single-voter etcd clusters in one process, implementing only what a join needs until its new member starts.

Like a real member, each cluster serves gRPC and `/debug/vars` on one port. A single gRPC server backs all of them, and
identifies the cluster by the source address of the relayed connection.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections import Counter
from dataclasses import dataclass, field
from email.utils import formatdate
from typing import Any

import grpc.aio

from memberflow.etcd.stubs import rpc_pb2, rpc_pb2_grpc
from memberflow.local.processes import free_port

_INDEX, _TERM = 100, 2
_METRICS = b"etcd_server_is_learner 0\nprocess_start_time_seconds 1\n"
_OPTIONS = (("grpc.so_reuseport", 0),)


@dataclass
class FakeCluster:
    """One voter, which is the leader, and at most one learner, which never starts."""

    number: int
    port: int = field(default_factory=free_port)
    learner: Any = None
    #: The monotonic times at which learners were added and removed.
    added_at: list[float] = field(default_factory=list)
    removed_at: list[float] = field(default_factory=list)

    @property
    def name(self) -> str:
        """The name of the cluster in the clusters file."""
        return f"c{self.number}"

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    @property
    def voter(self) -> Any:
        return rpc_pb2.Member(
            ID=0xA00000 + self.number, name="etcd-1", peerURLs=[f"http://127.0.0.2:{self.port}"], clientURLs=[self.url]
        )

    @property
    def members(self) -> list[Any]:
        return [self.voter, self.learner] if self.learner else [self.voter]

    @property
    def header(self) -> Any:
        return rpc_pb2.ResponseHeader(cluster_id=0xC00000 + self.number, member_id=self.voter.ID, raft_term=_TERM)

    def debug_vars(self) -> bytes:
        """Return the body of `/debug/vars`."""
        leader = f"{self.voter.ID:x}"
        progress = {f"{m.ID:x}": {"match": 0 if m.isLearner else _INDEX, "state": "StateProbe"} for m in self.members}
        status = {"id": leader, "lead": leader, "term": _TERM, "commit": _INDEX, "progress": progress}
        return json.dumps({"raft.status": status}).encode()


class FakeEtcd(rpc_pb2_grpc.ClusterServicer, rpc_pb2_grpc.MaintenanceServicer):
    """Serves all clusters, and counts the requests by method in `requests`."""

    def __init__(self, clusters: int) -> None:
        self.clusters = [FakeCluster(number) for number in range(1, clusters + 1)]
        self.requests: Counter[str] = Counter()
        self._cluster_by_source: dict[str, FakeCluster] = {}
        self._listeners: list[asyncio.Server] = []

    async def start(self) -> None:
        self._server = grpc.aio.server(options=_OPTIONS)
        rpc_pb2_grpc.add_ClusterServicer_to_server(self, self._server)
        rpc_pb2_grpc.add_MaintenanceServicer_to_server(self, self._server)
        self._port = self._server.add_insecure_port("127.0.0.1:0")
        await self._server.start()
        for cluster in self.clusters:
            self._listeners.append(await self._listen(cluster))

    async def stop(self) -> None:
        for listener in self._listeners:
            listener.close()
        await self._server.stop(None)

    # ---- Serving gRPC and HTTP on one port ----

    async def _listen(self, cluster: FakeCluster) -> asyncio.Server:
        async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            try:
                prefix = await reader.readexactly(3)
                await (self._relay if prefix == b"PRI" else self._serve_http)(cluster, reader, writer, prefix)
            except (OSError, asyncio.IncompleteReadError):
                pass
            finally:
                writer.close()

        return await asyncio.start_server(accept, "127.0.0.1", cluster.port, backlog=16)

    async def _relay(
        self, cluster: FakeCluster, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, prefix: bytes
    ) -> None:
        from_server, to_server = await asyncio.open_connection("127.0.0.1", self._port)
        source = f"ipv4:127.0.0.1:{to_server.get_extra_info('sockname')[1]}"
        self._cluster_by_source[source] = cluster
        try:
            to_server.write(prefix)
            await asyncio.gather(pipe(reader, to_server), pipe(from_server, writer))
        finally:
            del self._cluster_by_source[source]

    async def _serve_http(
        self, cluster: FakeCluster, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, prefix: bytes
    ) -> None:
        while True:
            head = prefix + await reader.readuntil(b"\r\n\r\n")
            prefix = b""
            path = head.split(b" ", 2)[1].decode()
            self.requests[f"GET {path}"] += 1
            body = cluster.debug_vars() if path == "/debug/vars" else _METRICS
            writer.write(
                f"HTTP/1.1 200 OK\r\nDate: {formatdate(usegmt=True)}\r\nContent-Length: {len(body)}\r\n\r\n".encode()
            )
            writer.write(body)
            await writer.drain()

    # ---- gRPC ----

    def _record_request(self, method: str, context: Any) -> FakeCluster:
        self.requests[method] += 1
        return self._cluster_by_source[context.peer()]

    async def Status(self, request: Any, context: Any) -> Any:  # noqa: N802  (etcd's RPC names, here and below)
        cluster = self._record_request("Status", context)
        return rpc_pb2.StatusResponse(
            header=cluster.header,
            version="3.6.5",
            dbSize=20480,
            dbSizeInUse=16384,
            leader=cluster.voter.ID,
            raftIndex=_INDEX,
            raftAppliedIndex=_INDEX,
            raftTerm=_TERM,
        )

    async def Alarm(self, request: Any, context: Any) -> Any:  # noqa: N802
        return rpc_pb2.AlarmResponse(header=self._record_request("Alarm", context).header)

    async def MemberList(self, request: Any, context: Any) -> Any:  # noqa: N802
        cluster = self._record_request("MemberList", context)
        return rpc_pb2.MemberListResponse(header=cluster.header, members=cluster.members)

    async def MemberAdd(self, request: Any, context: Any) -> Any:  # noqa: N802
        cluster = self._record_request("MemberAdd", context)
        member_id = 0xB00000 + 1000 * cluster.number + len(cluster.added_at)
        cluster.learner = rpc_pb2.Member(ID=member_id, peerURLs=request.peerURLs, isLearner=True)
        cluster.added_at.append(time.monotonic())
        return rpc_pb2.MemberAddResponse(header=cluster.header, member=cluster.learner, members=cluster.members)

    async def MemberRemove(self, request: Any, context: Any) -> Any:  # noqa: N802
        cluster = self._record_request("MemberRemove", context)
        cluster.learner = None
        cluster.removed_at.append(time.monotonic())
        return rpc_pb2.MemberRemoveResponse(header=cluster.header, members=cluster.members)


async def pipe(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copy data from `reader` to `writer` until either side closes."""
    try:
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()
    except OSError:
        pass
    finally:
        writer.close()
