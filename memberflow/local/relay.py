"""
A fault-injecting relay in front of an etcd member, which drops the first response to a given RPC.

A relay forwards both gRPC and plain HTTP on one port. The demo puts one in front of each member.
`python -m memberflow.local.relay` runs relays until its stdin is closed, and prints `lost` or `passed` for each request
to that RPC.
"""

from __future__ import annotations

import argparse
import socket
import sys
from collections.abc import Callable, Iterator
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
    ("grpc.enable_http_proxy", 0),  # gRPC would use https_proxy even for a loopback address
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.max_reconnect_backoff_ms", 100),
)
_STREAMING_METHODS = ("Watch", "LeaseKeepAlive", "Snapshot")
# Per relay. A request whose response is dropped occupies a thread until its client gives up.
_MAX_CONCURRENT_REQUESTS = 200


@dataclass
class Relay(grpc.GenericRpcHandler):
    """Forwards traffic from one loopback port to another, between `start` and `stop`."""

    #: The port that the relay listens on.
    port: int
    #: The member's client port.
    upstream: int
    #: The number of connections accepted so far.
    connections: int = field(default=0, kw_only=True)

    def start(self) -> None:
        self._channel: Any = grpc.insecure_channel(f"127.0.0.1:{self.upstream}", options=_OPTIONS)
        self._server = grpc.server(ThreadPoolExecutor(_MAX_CONCURRENT_REQUESTS), handlers=[self], options=_OPTIONS)
        self._listener = _Listener(self, self._server.add_insecure_port("127.0.0.1:0"))
        self._server.start()
        Thread(target=self._listener.serve_forever, args=(0.05,), daemon=True, name="relay").start()

    def stop(self) -> None:
        """Stop listening, and close all open connections."""
        self._listener.stop()
        self._server.stop(None)
        self._channel.close()

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler[Any, Any]:
        path: str = details.method
        if path.endswith(_STREAMING_METHODS):
            return grpc.stream_stream_rpc_method_handler(partial(self._stream, path))
        return grpc.unary_unary_rpc_method_handler(partial(self.handle_unary, path))

    def allows_http(self, head: bytes) -> bool:
        """Return whether to forward a plain HTTP request, given its first bytes."""
        return True

    def handle_unary(self, path: str, request: bytes, context: Any) -> bytes:
        """Forward a unary request and return the response. An error from the member is passed on to the client."""
        code, message, response = self.forward(path, request, context)
        if code is not grpc.StatusCode.OK:
            context.abort(code, message)
        return response

    def forward(
        self, path: str, request: bytes, context: Any, *, ignore_cancellation: bool = False
    ) -> tuple[grpc.StatusCode, str, bytes]:
        """
        Send a request to the member. Return the status code, the status message, and the response if the code is OK.

        With `ignore_cancellation`, the member never learns that the client gave up, as if the client's machine froze.
        """
        timeout = None if ignore_cancellation else context.time_remaining()
        future = self._channel.unary_unary(path).future(request, timeout=timeout, metadata=forwarded_metadata(context))
        if not ignore_cancellation:
            context.add_callback(future.cancel)
        try:
            return grpc.StatusCode.OK, "", future.result()
        except grpc.RpcError as error:
            return error.code(), error.details() or "", b""
        except grpc.FutureCancelledError:
            return grpc.StatusCode.CANCELLED, "cancelled by the client", b""

    def _stream(self, path: str, requests: Iterator[bytes], context: Any) -> Iterator[bytes]:
        forwarded = self._channel.stream_stream(path)(requests, metadata=forwarded_metadata(context))
        context.add_callback(forwarded.cancel)
        try:
            yield from forwarded
        except grpc.RpcError as error:
            context.abort(error.code(), error.details() or "")


def forwarded_metadata(context: Any) -> list[tuple[str, str | bytes]]:
    """Return the request metadata that is forwarded to the member."""
    return [(k, v) for k, v in context.invocation_metadata() or () if k in ("token", "authorization", "hasleader")]


@dataclass
class ResponseDropper(Relay):
    """A relay that forwards the first request to `method` but drops the response, so that the client times out."""

    method: str
    has_dropped: bool = False

    def handle_unary(self, path: str, request: bytes, context: Any) -> bytes:
        if not path.endswith(f"/{self.method}"):
            return super().handle_unary(path, request, context)
        is_first = not self.has_dropped
        self.has_dropped = True
        sys.stdout.write("lost\n" if is_first else "passed\n")  # a single write, because requests are concurrent
        sys.stdout.flush()
        if not is_first:
            return super().handle_unary(path, request, context)
        client_done = Event()
        context.add_callback(client_done.set)
        self.forward(path, request, context)
        client_done.wait()
        return b""


# ---- The listening port ----


class _Listener(ThreadingTCPServer):
    """A relay's listening port. It routes gRPC to the relay's own gRPC server, and plain HTTP to the member."""

    allow_reuse_address = True
    daemon_threads = True

    def __init__(self, relay: Relay, grpc_port: int) -> None:
        self.relay = relay
        self.grpc_port = grpc_port
        self.open_sockets: set[socket.socket] = set()
        super().__init__(("127.0.0.1", relay.port), _ConnectionHandler)

    def stop(self) -> None:
        self.shutdown()
        self.server_close()
        for connection in list(self.open_sockets):
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)


class _ConnectionHandler(BaseRequestHandler):
    """Handles one connection. HTTP/2 starts with `PRI`; anything else is treated as plain HTTP."""

    server: _Listener
    request: socket.socket

    def handle(self) -> None:
        relay = self.server.relay
        client = self.request
        relay.connections += 1
        self.server.open_sockets.add(client)
        try:
            is_grpc = client.recv(3, socket.MSG_PEEK | socket.MSG_WAITALL) == b"PRI"

            def is_allowed(data: bytes) -> bool:
                return is_grpc or not data.startswith(b"GET ") or relay.allows_http(data)

            port = self.server.grpc_port if is_grpc else relay.upstream
            with socket.create_connection(("127.0.0.1", port)) as backend:
                Thread(target=_copy, args=(client, backend, is_allowed), daemon=True).start()
                _copy(backend, client)
        except OSError:
            return
        finally:
            self.server.open_sockets.discard(client)


def _copy(source: socket.socket, target: socket.socket, is_allowed: Callable[[bytes], bool] | None = None) -> None:
    """Copy data until the source closes, or sends something that is not allowed."""
    with suppress(OSError):
        while data := source.recv(65536):
            if is_allowed and not is_allowed(data):
                break
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_WR)


# ---- Command line ----


def main() -> None:
    parser = argparse.ArgumentParser(description="Run relays in front of etcd members.")
    parser.add_argument("method", help="the RPC whose first response each relay drops")
    parser.add_argument(
        "routes", nargs="+", metavar="PORT:UPSTREAM", help="a port to listen on and a member's client port"
    )
    options = parser.parse_args()
    routes = [route.split(":") for route in options.routes]
    relays = [ResponseDropper(int(port), int(upstream), options.method) for port, upstream in routes]
    for relay in relays:
        relay.start()
    sys.stdin.read()
    for relay in relays:
        relay.stop()


if __name__ == "__main__":
    main()
