"""A gRPC proxy for Temporal that rejects selected methods, to simulate missing permissions or visibility."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from concurrent import futures
from contextlib import contextmanager
from typing import Any

import grpc


class _RejectingHandler(grpc.GenericRpcHandler):
    def __init__(
        self, channel: grpc.Channel, refused: dict[str, grpc.StatusCode], request_counts: Counter[str], message: str
    ) -> None:
        self._channel = channel
        self._refused = refused
        self._request_counts = request_counts
        self._message = message

    def service(self, details: Any) -> grpc.RpcMethodHandler:
        """Return a handler that forwards the raw request, unless its method is rejected."""
        method = details.method.rpartition("/")[2]
        self._request_counts[method] += 1
        refusal = self._refused.get(method)
        forward = self._channel.unary_unary(details.method)
        metadata = [(key, value) for key, value in details.invocation_metadata if not key.startswith("grpc-")]

        def handle(request: bytes, context: grpc.ServicerContext) -> bytes:
            if refusal:
                context.abort(refusal, self._message)
            try:
                return forward(request, timeout=context.time_remaining(), metadata=metadata)
            except grpc.RpcError as error:
                context.set_trailing_metadata(error.trailing_metadata())
                context.abort(error.code(), error.details())
                raise

        return grpc.unary_unary_rpc_method_handler(handle)


@contextmanager
def rejecting_proxy(
    address: str,
    refused: dict[str, grpc.StatusCode] | None = None,
    message: str = "rejected by the test proxy",
    **more: grpc.StatusCode,
) -> Iterator[tuple[str, Counter[str]]]:
    """
    Run a proxy for the server at `address`, and yield its address and its request counts by method.

    `refused` and `more` map method names to the status code with which they are rejected. The caller may change
    `refused` while the proxy runs.
    """
    refused = {} if refused is None else refused
    refused.update(more)
    request_counts: Counter[str] = Counter()
    with grpc.insecure_channel(address) as channel:
        server = grpc.server(
            futures.ThreadPoolExecutor(32), handlers=[_RejectingHandler(channel, refused, request_counts, message)]
        )
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        yield f"127.0.0.1:{port}", request_counts
        server.stop(None)
