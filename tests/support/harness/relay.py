"""A relay in front of one etcd member that can spoil calls: lose an answer, refuse, delay. It records every call."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from threading import Event, Lock
from typing import Any, Literal

import grpc

from memberflow.etcd import relay
from memberflow.etcd.relay import metadata_of
from memberflow.etcd.stubs import rpc_pb2

# The member that each change of the cluster names in its request.
_SUBJECTS: dict[str, Callable[[bytes], int]] = {
    "MemberPromote": lambda request: rpc_pb2.MemberPromoteRequest.FromString(request).ID,
    "MemberRemove": lambda request: rpc_pb2.MemberRemoveRequest.FromString(request).ID,
    "MoveLeader": lambda request: rpc_pb2.MoveLeaderRequest.FromString(request).targetID,
}

FaultKind = Literal["lose", "unavailable", "refuse", "delay", "pass", "forget"]


@dataclass
class Fault:
    """A fault for the next calls of one method."""

    #: The method's name, or `GET <path>` for plain HTTP.
    method: str
    #: lose: forwarded, and the answer never comes. unavailable: forwarded, then answered UNAVAILABLE. Both apply only
    #: to a call that succeeds: a call that the member refuses passes. refuse: answered UNAVAILABLE without being
    #: forwarded. delay: forwarded `seconds` later. pass: forwarded. forget: forwarded, and the member never learns
    #: that the caller gives up, as when the caller's machine freezes. Over plain HTTP every kind drops the connection.
    kind: FaultKind
    #: The number of calls that are still affected. None: all.
    times: int | None = 1
    #: The delay.
    seconds: float = 0.0
    #: Called before anything else happens to the call.
    arrives: Callable[[], None] = lambda: None
    #: Called when the member has answered.
    answered: Callable[[], None] = lambda: None
    #: The number of calls that were affected.
    hits: int = 0

    def count(self, calls: int) -> None:
        self.times = None if self.times is None else self.times - calls
        self.hits += calls


@dataclass
class Call:
    """A gRPC call that passed the relay, or a plain HTTP request that the relay refused."""

    #: The method's name, or `GET <path>` for plain HTTP.
    method: str
    #: Unix time in seconds at which the call came.
    at: float = field(default_factory=time.time)
    #: The kind of the fault. Empty: none.
    fault: str = ""
    #: Whether the member was sent the call.
    forwarded: bool = False
    #: The code of the member's answer. Empty: the member was not asked.
    code: str = ""
    #: Unix time in seconds at which the call ended. None: it is under way.
    ended: float | None = None
    #: Without tokens.
    metadata: tuple[tuple[str, str], ...] = ()
    #: For a change of the cluster: the peer URLs of an add, otherwise a member ID. Empty for other calls.
    subject: str = ""
    #: The ID of the member that a change of the cluster is about. For an add it comes from the member's answer.
    member_id: str = ""


@dataclass
class Relay(relay.Relay):
    """The relay, with faults."""

    #: The calls so far, also those under way.
    calls: list[Call] = field(default_factory=list)
    #: The faults that are injected, the next one first.
    faults: list[Fault] = field(default_factory=list)
    lock: Any = field(default_factory=Lock)

    def inject(self, fault: Fault) -> None:
        self.faults.append(fault)

    def clear(self) -> None:
        """Forgets faults and calls."""
        self.faults.clear()
        self.calls.clear()
        self.connections = 0

    def sent(self, method: str) -> list[Call]:
        """The calls of a method that reached the member."""
        return [call for call in list(self.calls) if call.method == method and call.forwarded]

    def next_fault(self, method: str) -> Fault | None:
        with self.lock:
            fault = next((f for f in self.faults if f.method == method and f.times != 0), None)
            if fault:
                fault.count(1)
            return fault

    def end(self, call: Call) -> None:
        with self.lock:
            if call.ended is not None:
                return
            call.ended = time.time()

    def answer(self, path: str, request: bytes, context: Any) -> bytes:
        fault = self.next_fault(path.rsplit("/", 1)[1]) or Fault("", "pass")
        call = _described(path, request, context, fault)
        self.calls.append(call)
        given_up = Event()
        context.add_callback(given_up.set)
        context.add_callback(partial(self.end, call))
        fault.arrives()
        if fault.kind == "refuse":
            self.end(call)
            context.abort(grpc.StatusCode.UNAVAILABLE, "relay: refused before forwarding")
        if fault.kind == "delay":
            given_up.wait(fault.seconds)
        forgets = fault.kind == "forget"
        if given_up.is_set() and not forgets:
            return b""
        call.forwarded = True
        code, text, answer = self.forward(path, request, context, forgets=forgets)
        call.code = code.name
        if call.method == "MemberAdd" and code is grpc.StatusCode.OK:
            call.member_id = f"{rpc_pb2.MemberAddResponse.FromString(answer).member.ID:x}"
        if fault.kind in ("lose", "unavailable") and code is not grpc.StatusCode.OK:
            fault.count(-1)
            fault = Fault("", "pass")
        fault.answered()
        self.end(call)
        if fault.kind == "lose":
            given_up.wait()
        if fault.kind == "unavailable":
            context.abort(grpc.StatusCode.UNAVAILABLE, "relay: answered UNAVAILABLE after forwarding")
        if code is not grpc.StatusCode.OK:
            context.abort(code, text)
        return answer

    def admits(self, head: bytes) -> bool:
        """A fault drops a plain HTTP request, and records it as a call."""
        method = b" ".join(head.split(b" ", 2)[:2]).decode(errors="replace")
        fault = self.next_fault(method)
        if fault is None:
            return True
        call = Call(method, fault=fault.kind)
        self.calls.append(call)
        self.end(call)
        return False


def _described(path: str, request: bytes, context: Any, fault: Fault) -> Call:
    """The record of a call, with the subject of a change of the cluster."""
    known = tuple((key, str(value)) for key, value in metadata_of(context) if key == "hasleader")
    call = Call(path.rsplit("/", 1)[1], fault=fault.kind if fault.method else "", metadata=known)
    if call.method in _SUBJECTS:
        call.member_id = call.subject = f"{_SUBJECTS[call.method](request):x}"
    if call.method == "MemberAdd":
        call.subject = ",".join(rpc_pb2.MemberAddRequest.FromString(request).peerURLs)
    return call
