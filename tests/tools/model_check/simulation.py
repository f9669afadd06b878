"""
A world as the real etcd client sees it: a simulated transport and a virtual clock.

`tests/contract/test_contract_simulation.py` compares its responses with those of real etcd, for each condition.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from math import inf
from typing import Any

from memberflow.etcd.client import EtcdClient, SharedState
from memberflow.etcd.scheduler import Scheduler
from memberflow.etcd.stubs import rpc_pb2
from memberflow.etcd.transport.auth import Authenticator
from memberflow.etcd.transport.connection_pool import ConnectionPool
from memberflow.etcd.transport.errors import Responses
from memberflow.etcd.transport.rpc import Page
from memberflow.membership.etcd import ConnectionConfig
from memberflow.membership.reasons.etcd_errors import EtcdError, Kind
from tools.model_check import oracle
from tools.model_check.oracle import ACKNOWLEDGING, BLOCKED, NOT_SERVING_YET, SERVING, STARTING
from tools.model_check.worlds import LEADER, LEARNER, ZOMBIE, Condition, Event, Flaw, Loss, World, name_of

CLUSTER_ID = 0xC0FFEE
# In seconds.
ROUND_TRIP, HEARTBEAT_INTERVAL, BATCH_INTERVAL, ELECTION_DURATION, PAUSE_DURATION = 0.001, 0.1, 0.1, 1.5, 7.0
FIRST_INDEX, REVISION, QUOTA = 50_000, 1000, 2**31

_REFUSING = (Condition.DEAD, Condition.NOT_STARTED)


def client_url(member: int) -> str:
    return f"http://10.0.0.{member}:2379"


def member_at(url: str) -> int:
    return int(url.removeprefix("http://10.0.0.").partition(":")[0])


def peer_url(member: int) -> str:
    return f"http://10.0.0.{member}:2380"


class VirtualScheduler(Scheduler):
    """Runs concurrent functions one after another, each from the same point in time."""

    def __init__(self) -> None:
        self.time = 0.0

    def now(self) -> float:
        return self.time

    def sleep(self, seconds: float) -> None:
        self.time += seconds

    def gather(self, functions: Iterable[Callable[[], Any]]) -> list[Any]:
        started = ended = self.time
        results = []
        for function in functions:
            self.time = started
            results.append(function())
            ended = max(ended, self.time)
        self.time = ended
        return results


class Simulation:
    """Stands in for `RpcClient`. `event` happens during the worker's request number `at`, counted from 1."""

    connections = ConnectionPool(ConnectionConfig(()))
    auth = Authenticator(ConnectionConfig(()), connections)

    def __init__(self, world: World, event: Event | None = None, at: int = 0) -> None:
        self.world, self._event, self._at = world, event, at
        self.scheduler = VirtualScheduler()
        self.leader, self._term, self._index = LEADER, 2, FIRST_INDEX
        self._has_leader_at = self._paused_until = -inf
        self._written_at = inf
        self._hidden = world.having(Loss.HIDDEN)
        self.requests = 0
        #: The request during which the event happened, and the members of which a response was lost because of it.
        self.interrupted = ""
        self.missed: set[int] = set()

    def client(self) -> EtcdClient:
        endpoints = tuple(map(client_url, self.world.voters))
        return EtcdClient(ConnectionConfig(endpoints), shared=SharedState(self, self.scheduler))

    # ---- The interface of RpcClient ----

    def read(self, urls: Iterable[str], method: str, request: Any, timeout: float, _: object = None) -> Responses:
        def call(url: str) -> Any:
            response = self._exchange(url, method, timeout, lambda member: self._respond(member, method, request))
            return EtcdError(response, "simulated", endpoint=url) if isinstance(response, Kind) else response

        urls = list(urls)
        return dict(zip(urls, self.scheduler.gather(lambda url=url: call(url) for url in urls), strict=True))

    def page(self, url: str, path: str, timeout: float) -> Page:
        pages = {"/metrics": (Loss.METRICS, self._metrics), "/debug/vars": (Loss.DEBUG_VARS, self._debug_vars)}
        if path not in pages or self.world.lacks(pages[path][0]):
            return Page()
        body = self._exchange(url, path, timeout, pages[path][1])
        if isinstance(body, Kind):
            return Page(timed_out=body is Kind.DeadlineExceeded)
        return Page(body.encode(), "Thu, 01 Jan 2026 00:00:00 GMT")

    def accepts_connections(self, url: str, timeout: float) -> bool:
        member = member_at(url)
        self.scheduler.sleep(timeout if member in self._hidden else ROUND_TRIP)
        return member not in self._hidden and self.world.conditions.get(member, Condition.DEAD) not in _REFUSING

    # ---- The network ----

    def _exchange(self, url: str, request: str, timeout: float, respond: Callable[[int], Any]) -> Any:
        """Return the member's response or the kind of error, and let the time pass that it takes."""
        member, clock = member_at(url), self.scheduler
        deadline, condition = clock.time + timeout, self.world.conditions.get(member, Condition.DEAD)
        self.requests += 1
        if self.requests == self._at:
            self.interrupted = f"{request} at {name_of(member)}"
            self._begin_event()
        clock.sleep(ROUND_TRIP)
        if member in self._hidden or condition in (Condition.FROZEN, *NOT_SERVING_YET):
            response = Kind.DeadlineExceeded
        elif condition in _REFUSING:
            response = Kind.Unreachable
        else:
            if member == self.leader:
                clock.time = max(clock.time, self._paused_until)
            response = respond(member)
            if clock.time > deadline or (self._event is Event.LOST and self.requests == self._at):
                response = Kind.DeadlineExceeded
                self.missed.add(member)
        if response is Kind.DeadlineExceeded:
            clock.time = deadline
        return response

    def _begin_event(self) -> None:
        world, now = self.world, self.scheduler.time
        if self._event is Event.PAUSE:
            self._paused_until = now + PAUSE_DURATION
        elif self._event is not Event.LOST:
            healthy = oracle.in_condition(world, world.voters[1:], Condition.HEALTHY)
            healthy = [m for m in healthy if not world.are_partitioned(m, LEADER)]  # the others have shorter logs
            if elected := next((m for m in healthy if self._is_majority(m, self._acknowledges)), None):
                self.leader, self._term = elected, self._term + 1
                self._has_leader_at = now + (ELECTION_DURATION if self._event is Event.ELECTION else 0)

    # ---- Raft ----

    def _acknowledges(self, member: int) -> bool:
        return self.world.conditions[member] in ACKNOWLEDGING

    def _answers_heartbeats(self, member: int) -> bool:
        """A hung disk blocks the raft loop as soon as there is an entry to write."""
        condition = self.world.conditions[member]
        is_idle = condition is Condition.HUNG_DISK and self._index == FIRST_INDEX and self._term == 2
        return is_idle or condition in (*ACKNOWLEDGING, *STARTING)

    def _is_majority(self, leader: int, test: Callable[[int], bool]) -> bool:
        world = self.world
        return 2 * sum(test(m) and not world.are_partitioned(leader, m) for m in world.voters) > world.size

    def _follows(self, member: int) -> bool:
        """A leader steps down unless a majority answers its heartbeats."""
        has_leader = self.scheduler.time >= self._has_leader_at
        is_connected = not self.world.are_partitioned(member, self.leader)
        return has_leader and is_connected and self._is_majority(self.leader, self._answers_heartbeats)

    def _progress(self, member: int) -> dict[str, Any]:
        condition, is_connected = self.world.conditions[member], not self.world.are_partitioned(member, self.leader)
        if is_connected and self._acknowledges(member):
            return {"match": self._index, "state": "StateReplicate"}
        if condition is Condition.NOT_STARTED or self._term > 2:  # a new leader probes every member, from index 0
            return {"match": 0, "state": "StateProbe"}
        if not is_connected or condition is Condition.DEAD:
            return {"match": FIRST_INDEX, "state": "StateProbe"}
        if condition is Condition.REPLAYING:
            return {"match": 100 + int(self.scheduler.time * 100), "state": "StateReplicate"}
        states = {Condition.SNAPSHOT: "StateSnapshot", Condition.PROBED: "StateProbe"}
        return {"match": 100 if condition in states else FIRST_INDEX, "state": states.get(condition, "StateReplicate")}

    # ---- etcd ----

    def _respond(self, member: int, method: str, request: Any) -> Any:
        condition = self.world.conditions[member]
        revision = REVISION - (member if condition is Condition.DIVERGED else 0)
        header = rpc_pb2.ResponseHeader(cluster_id=CLUSTER_ID, member_id=member, revision=revision)
        if method == "Status":
            # A hung disk blocks the database as well, once that tries to commit the first entry.
            is_hung = condition is Condition.HUNG_DISK and self.scheduler.time > self._written_at + BATCH_INTERVAL
            return Kind.DeadlineExceeded if is_hung or condition in BLOCKED else self._status(member, header)
        if member == LEARNER:
            return Kind.NotSupportedForLearner
        if method == "MemberList" and not request.linearizable:
            return self._member_list(header)
        if not self._follows(member):
            return Kind.NoLeader
        self.scheduler.time = max(self.scheduler.time, self._paused_until)  # everything else goes through the leader
        if method != "MemberList":
            self._index, self._written_at = self._index + 1, min(self._written_at, self.scheduler.time)
            is_committed = self._is_majority(self.leader, self._acknowledges) and condition in SERVING
            return rpc_pb2.AlarmResponse(header=header) if is_committed else Kind.DeadlineExceeded
        header.raft_term = self._term
        has_applied = condition not in BLOCKED and self._answers_heartbeats(member)
        return self._member_list(header) if has_applied else Kind.DeadlineExceeded

    def _status(self, member: int, header: rpc_pb2.ResponseHeader) -> rpc_pb2.StatusResponse:
        world = self.world
        is_current = world.conditions[member] in SERVING and not world.are_partitioned(member, self.leader)
        index = self._index if is_current else FIRST_INDEX
        if world.conditions[member] is Condition.HUNG_DISK and self._index > FIRST_INDEX:
            index += 1  # it applies the first entry while it tries to write it
        alarms = [
            f"memberID:{m} alarm:{kind.name}" for kind in (Flaw.CORRUPT, Flaw.NOSPACE) for m in world.having(kind)
        ]
        return rpc_pb2.StatusResponse(
            header=header,
            version=world.version,
            leader=self.leader if self._follows(member) else 0,
            raftTerm=2 if world.are_partitioned(member, self.leader) else self._term,
            raftIndex=index,
            raftAppliedIndex=index,
            dbSize=QUOTA if world.having(Flaw.NOSPACE) - {LEARNER} else 1000,
            dbSizeQuota=0 if world.version.startswith("3.5") else QUOTA,
            isLearner=member == LEARNER,
            errors=alarms,
        )

    def _member_list(self, header: rpc_pb2.ResponseHeader) -> rpc_pb2.MemberListResponse:
        response = rpc_pb2.MemberListResponse(header=header)
        for member in (*self.world.members, *self.world.having(Flaw.ZOMBIE)):
            entry = response.members.add(ID=member, peerURLs=[peer_url(member)], isLearner=member == LEARNER)
            if member == ZOMBIE or self.world.conditions[member] is not Condition.NOT_STARTED:
                entry.name = name_of(member)
                entry.clientURLs.append(client_url(member))
        return response

    def _debug_vars(self, member: int) -> str:
        is_leader = member == self.leader and self._follows(member)
        progress = {str(m): self._progress(m) for m in self.world.members} if is_leader else {}
        return json.dumps({"cmdline": ["etcd"], "raft.status": {"progress": progress}})

    def _metrics(self, member: int) -> str:
        world = self.world
        lines = [
            "",
            f"etcd_server_is_learner {int(member == LEARNER)}",
            f"etcd_server_quota_backend_bytes {QUOTA}",
            f"etcd_disk_defrag_inflight {int(world.conditions[member] is Condition.DEFRAGMENTING)}",
            "process_start_time_seconds 1.7e+09",
        ]
        for peer in (m for m in world.members if m != member and world.conditions[m] is not Condition.NOT_STARTED):
            is_linked = world.conditions[peer] is not Condition.DEAD and not world.are_partitioned(member, peer)
            is_active = is_linked and peer not in world.having(Flaw.UNDIALABLE)
            is_heard = is_linked and member == self.leader and self._answers_heartbeats(peer)
            received = 1000 + (int(self.scheduler.time / HEARTBEAT_INTERVAL) if is_heard else 0)
            lines += [
                f'etcd_network_active_peers{{Local="{member}",Remote="{peer}"}} {int(is_active)}',
                f'etcd_network_peer_received_bytes_total{{From="{peer}"}} {received}',
            ]
            if is_linked and member not in world.having(Flaw.UNDIALABLE):
                lines.append(f'etcd_network_peer_sent_bytes_total{{To="{peer}"}} 1000')
        return "\n".join([*lines, ""])
