"""
A relay in front of one etcd member, which loses the first answer to one method.

It passes gRPC and plain HTTP on one port. The demo puts one before each member. `python -m memberflow.etcd.relay` runs
relays until its stdin ends. It prints a line for each call to that method: `lost` or `passed`.
"""

from __future__ import annotations

import argparse
import socket
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from socketserver import BaseRequestHandler, ThreadingTCPServer
from threading import Event, Thread
from typing import Any

import grpc

_OPTIONS = (
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    ("grpc.enable_retries", 0),
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.max_reconnect_backoff_ms", 100),
)
_STREAMS = ("Watch", "LeaseKeepAlive", "Snapshot")
# Calls under way at one relay. Calls whose answers are lost stay until their callers give up.
_PLACES = 200


@dataclass
class Relay(grpc.GenericRpcHandler):
    """Relays one loopback port to another, between `start` and `stop`."""

    #: The port that the relay listens on.
    port: int
    #: The member's client port.
    upstream: int
    #: Connections that were opened so far.
    connections: int = field(default=0, kw_only=True)

    def start(self) -> None:
        self._channel: Any = grpc.insecure_channel(f"127.0.0.1:{self.upstream}", options=_OPTIONS)
        self._server = grpc.server(ThreadPoolExecutor(_PLACES), handlers=[self], options=_OPTIONS)
        self._front = _Front(self, self._server.add_insecure_port("127.0.0.1:0"))
        self._server.start()
        Thread(target=self._front.serve_forever, args=(0.05,), daemon=True, name="relay").start()

    def stop(self) -> None:
        """Closes its connections, too."""
        self._front.stop()
        self._server.stop(None)
        self._channel.close()

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler[Any, Any]:
        path: str = details.method
        if path.endswith(_STREAMS):
            return grpc.stream_stream_rpc_method_handler(partial(self._stream, path))
        return grpc.unary_unary_rpc_method_handler(partial(self.answer, path))

    def admits(self, head: bytes) -> bool:
        """Whether a connection of plain HTTP goes to the member. `head`: the beginning of its first request."""
        return True

    def answer(self, path: str, request: bytes, context: Any) -> bytes:
        """The answer to a call. Where the member refuses the call, its caller gets that refusal."""
        code, text, answer = self.forward(path, request, context)
        if code is not grpc.StatusCode.OK:
            context.abort(code, text)
        return answer

    def forward(
        self, path: str, request: bytes, context: Any, *, forgets: bool = False
    ) -> tuple[grpc.StatusCode, str, bytes]:
        """
        The member's answer: its code, its text, and the message where the code is OK.

        `forgets`: the member never learns that the caller gives up, as when the caller's machine freezes.
        """
        within = None if forgets else context.time_remaining()
        call = self._channel.unary_unary(path).future(request, timeout=within, metadata=metadata_of(context))
        if not forgets:
            context.add_callback(call.cancel)
        try:
            return grpc.StatusCode.OK, "", call.result()
        except grpc.RpcError as error:
            return error.code(), error.details() or "", b""
        except grpc.FutureCancelledError:
            return grpc.StatusCode.CANCELLED, "the caller gave up", b""

    def _stream(self, path: str, requests: Iterator[bytes], context: Any) -> Iterator[bytes]:
        forwarded = self._channel.stream_stream(path)(requests, metadata=metadata_of(context))
        context.add_callback(forwarded.cancel)
        try:
            yield from forwarded
        except grpc.RpcError as error:
            context.abort(error.code(), error.details() or "")


def metadata_of(context: Any) -> list[tuple[str, str | bytes]]:
    """The metadata of a call that the member gets."""
    return [(k, v) for k, v in context.invocation_metadata() or () if k in ("token", "authorization", "hasleader")]


@dataclass
class ResponseDropper(Relay):
    """Loses the first answer to a method: the caller hears nothing until it gives up."""

    method: str
    has_lost: bool = False

    def answer(self, path: str, request: bytes, context: Any) -> bytes:
        if not path.endswith(f"/{self.method}"):
            return super().answer(path, request, context)
        loses, self.has_lost = not self.has_lost, True
        sys.stdout.write("lost\n" if loses else "passed\n")  # one write, since calls come in threads
        sys.stdout.flush()
        if not loses:
            return super().answer(path, request, context)
        given_up = Event()
        context.add_callback(given_up.set)
        self.forward(path, request, context)
        given_up.wait()
        return b""


# ---- the port ----


class _Front(ThreadingTCPServer):
    """The port of a relay, for both protocols: gRPC goes to the relay's own server, plain HTTP to the member."""

    allow_reuse_address = True
    daemon_threads = True

    def __init__(self, relay: Relay, grpc_port: int) -> None:
        self.relay = relay
        self.grpc_port = grpc_port
        self.open: set[socket.socket] = set()
        super().__init__(("127.0.0.1", relay.port), _Passage)

    def stop(self) -> None:
        self.shutdown()
        self.server_close()
        for connection in list(self.open):
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)


class _Passage(BaseRequestHandler):
    """One connection. HTTP/2 begins with `PRI`. Everything else is plain HTTP, with one request."""

    server: _Front
    request: socket.socket

    def handle(self) -> None:
        relay, client = self.server.relay, self.request
        relay.connections += 1
        self.server.open.add(client)
        try:
            is_grpc = client.recv(3, socket.MSG_PEEK | socket.MSG_WAITALL) == b"PRI"
            if not is_grpc and not relay.admits(client.recv(4096, socket.MSG_PEEK)):
                return
            with socket.create_connection(("127.0.0.1", self.server.grpc_port if is_grpc else relay.upstream)) as other:
                Thread(target=_copy, args=(client, other), daemon=True).start()
                _copy(other, client)
        except OSError:
            return
        finally:
            self.server.open.discard(client)


def _copy(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_WR)


# ---- a process of relays ----


def main() -> None:
    parser = argparse.ArgumentParser(description="Runs relays in front of etcd members.")
    parser.add_argument("method", help="each relay loses the first answer to this method")
    parser.add_argument("ways", nargs="+", metavar="PORT:UPSTREAM", help="a loopback port, and a member's client port")
    options = parser.parse_args()
    ways = [way.split(":") for way in options.ways]
    relays = [ResponseDropper(int(port), int(upstream), options.method) for port, upstream in ways]
    for relay in relays:
        relay.start()
    sys.stdin.read()
    for relay in relays:
        relay.stop()


if __name__ == "__main__":
    main()
