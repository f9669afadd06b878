"""A proxy in front of one etcd member that records requests and can reject or delay them, or drop responses."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from threading import Event, Lock
from typing import Any, Literal

import grpc

from memberflow.etcd.stubs import rpc_pb2
from memberflow.local import relay
from memberflow.local.relay import forwarded_metadata

# Extracts the target member ID from each kind of membership request.
_SUBJECTS: dict[str, Callable[[bytes], int]] = {
    "MemberPromote": lambda request: rpc_pb2.MemberPromoteRequest.FromString(request).ID,
    "MemberRemove": lambda request: rpc_pb2.MemberRemoveRequest.FromString(request).ID,
    "MoveLeader": lambda request: rpc_pb2.MoveLeaderRequest.FromString(request).targetID,
}

FaultKind = Literal["lose", "unavailable", "refuse", "delay", "pass", "forget"]


@dataclass
class Fault:
    """A fault for the next requests of one method."""

    #: The gRPC method name, or `GET <path>` for plain HTTP.
    method: str
    #: "lose" forwards the request and drops the response. "unavailable" forwards it and responds with UNAVAILABLE. Both
    #: apply only to successful requests; the member's errors pass through. "refuse" responds with UNAVAILABLE without
    #: forwarding. "delay" forwards after `seconds`. "pass" forwards normally. "forget" forwards and does not propagate
    #: the client's cancellation, as if the client's machine had frozen. For plain HTTP, every kind drops the
    #: connection, and "delay" lets it hang for `seconds` first.
    kind: FaultKind
    #: The number of requests still to be affected, or None for all of them.
    times: int | None = 1
    #: The delay in seconds, for the kind "delay".
    seconds: float = 0.0
    #: Called when the request arrives, before it is handled.
    on_request: Callable[[], None] = lambda: None
    #: Called when the member has responded.
    on_response: Callable[[], None] = lambda: None
    #: The number of requests affected so far.
    hits: int = 0

    def count(self, requests: int) -> None:
        self.times = None if self.times is None else self.times - requests
        self.hits += requests


@dataclass
class RecordedRequest:
    """A gRPC or plain HTTP request that the relay received."""

    #: The gRPC method name, or `GET <path>` for plain HTTP.
    method: str
    #: The Unix time at which the request arrived.
    at: float = field(default_factory=time.time)
    #: The kind of fault that was injected, or "" if there was none.
    fault: str = ""
    #: Whether the request was forwarded to the member.
    forwarded: bool = False
    #: The status code of the member's response, or "" for plain HTTP and if the request was not forwarded.
    code: str = ""
    #: The Unix time at which the request ended, or None while it is in flight.
    ended: float | None = None
    #: The request metadata, excluding tokens.
    metadata: tuple[tuple[str, str], ...] = ()
    #: The peer URLs of a MemberAdd, the member ID of any other membership request, the action of an Alarm, or "".
    subject: str = ""
    #: The ID of the member that a membership request targets. For a MemberAdd, it comes from the response.
    member_id: str = ""


@dataclass
class Relay(relay.Relay):
    """A relay with fault injection."""

    #: All requests so far, including those in flight.
    calls: list[RecordedRequest] = field(default_factory=list)
    #: The injected faults, in order of precedence.
    faults: list[Fault] = field(default_factory=list)
    lock: Any = field(default_factory=Lock)

    def inject(self, fault: Fault) -> None:
        self.faults.append(fault)

    def clear(self) -> None:
        """Remove all faults and recorded requests."""
        self.faults.clear()
        self.calls.clear()
        self.connections = 0

    def sent(self, method: str) -> list[RecordedRequest]:
        """Return the requests for `method` that reached the member."""
        return [record for record in list(self.calls) if record.method == method and record.forwarded]

    def next_fault(self, method: str) -> Fault | None:
        with self.lock:
            fault = next((f for f in self.faults if f.method == method and f.times != 0), None)
            if fault:
                fault.count(1)
            return fault

    def end(self, record: RecordedRequest) -> None:
        with self.lock:
            if record.ended is not None:
                return
            record.ended = time.time()

    def handle_unary(self, path: str, request: bytes, context: Any) -> bytes:
        fault = self.next_fault(path.rsplit("/", 1)[1]) or Fault("", "pass")
        record = _record_of(path, request, context, fault)
        self.calls.append(record)
        given_up = Event()
        context.add_callback(given_up.set)
        context.add_callback(partial(self.end, record))
        fault.on_request()
        if fault.kind == "refuse":
            self.end(record)
            context.abort(grpc.StatusCode.UNAVAILABLE, "relay: refused before forwarding")
        if fault.kind == "delay":
            given_up.wait(fault.seconds)
        ignore_cancellation = fault.kind == "forget"
        if given_up.is_set() and not ignore_cancellation:
            return b""
        record.forwarded = True
        code, text, response = self.forward(path, request, context, ignore_cancellation=ignore_cancellation)
        record.code = code.name
        if record.method == "MemberAdd" and code is grpc.StatusCode.OK:
            record.member_id = f"{rpc_pb2.MemberAddResponse.FromString(response).member.ID:x}"
        if fault.kind in ("lose", "unavailable") and code is not grpc.StatusCode.OK:
            fault.count(-1)
            fault = Fault("", "pass")
        fault.on_response()
        self.end(record)
        if fault.kind == "lose":
            given_up.wait()
        if fault.kind == "unavailable":
            context.abort(grpc.StatusCode.UNAVAILABLE, "relay: responded with UNAVAILABLE after forwarding")
        if code is not grpc.StatusCode.OK:
            context.abort(code, text)
        return response

    def allows_http(self, head: bytes) -> bool:
        """Record a plain HTTP request and return whether to forward it."""
        method = b" ".join(head.split(b" ", 2)[:2]).decode(errors="replace")
        fault = self.next_fault(method)
        record = RecordedRequest(method, fault=fault.kind if fault else "", forwarded=not fault)
        self.calls.append(record)
        if fault and fault.kind == "delay":
            time.sleep(fault.seconds)
        self.end(record)
        return record.forwarded


def _record_of(path: str, request: bytes, context: Any, fault: Fault) -> RecordedRequest:
    """Return the record of a request, including the subject of a membership request."""
    metadata = tuple((key, str(value)) for key, value in forwarded_metadata(context) if key == "hasleader")
    record = RecordedRequest(path.rsplit("/", 1)[1], fault=fault.kind if fault.method else "", metadata=metadata)
    if record.method in _SUBJECTS:
        record.member_id = record.subject = f"{_SUBJECTS[record.method](request):x}"
    if record.method == "MemberAdd":
        record.subject = ",".join(rpc_pb2.MemberAddRequest.FromString(request).peerURLs)
    if record.method == "Alarm":
        record.subject = rpc_pb2.AlarmRequest.AlarmAction.Name(rpc_pb2.AlarmRequest.FromString(request).action)
    return record
