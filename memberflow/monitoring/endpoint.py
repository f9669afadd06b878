"""A minimal HTTP server for a worker's `/metrics`, `/healthz` and `/readyz`."""

from __future__ import annotations

import asyncio
from asyncio import StreamReader, StreamWriter
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from http import HTTPStatus

from memberflow.client.errors import UNAVAILABLE, CommandError

#: Handles a request for one path. Returns the response body, and True for status 200 or False for 503.
Handler = Callable[[], Coroutine[None, None, tuple[str, bool]]]

# Seconds from accepting a connection to writing the last byte of its response.
_REQUEST_TIMEOUT = 15.0
# Each client uses a file descriptor, and the worker needs enough of them for Temporal and etcd.
_MAX_CLIENTS = 32


@asynccontextmanager
async def serve_http(address: tuple[str, int], handlers: dict[str, Handler]) -> AsyncIterator[None]:
    """
    Serve HTTP on the current event loop for the duration of the block, so that a blocked loop fails the probes.

    When too many clients are connected, the oldest connection is dropped. Raises CommandError with UNAVAILABLE if the
    address cannot be bound.
    """
    clients: dict[StreamWriter, None] = {}  # an ordered set, oldest first

    async def serve(reader: StreamReader, writer: StreamWriter) -> None:
        if len(clients) >= _MAX_CLIENTS:
            oldest = next(iter(clients))
            del clients[oldest]
            oldest.transport.abort()
        clients[writer] = None
        with suppress(TimeoutError, OSError, ValueError, IndexError):  # disconnected, or not HTTP
            async with asyncio.timeout(_REQUEST_TIMEOUT):
                await _handle_request(reader, writer, handlers)
        clients.pop(writer, None)
        writer.close()

    host, port = address
    try:
        server = await asyncio.start_server(serve, host, port)
    except OSError as error:
        # During boot, the address may be assigned after the worker starts. UNAVAILABLE gets the worker restarted.
        message = f"cannot serve metrics on {host}:{port}: {error.strerror or error}"
        hint = "set a different address with --metrics or MEMBERFLOW_METRICS"
        raise CommandError(UNAVAILABLE, message, hint) from error
    try:
        yield
    finally:
        server.close()


async def _handle_request(reader: StreamReader, writer: StreamWriter, handlers: dict[str, Handler]) -> None:
    request_line = (await reader.readline()).decode()  # such as "GET /metrics?name=up HTTP/1.1"
    target = request_line.split()[1]
    path, _, _ = target.partition("?")
    while (await reader.readline()).strip():
        pass  # skip the headers
    status, text = await _respond(path, handlers)
    body = text.encode()
    head = (
        f"HTTP/1.1 {status.value} {status.phrase}\r\n"
        "Content-Type: text/plain; version=0.0.4; charset=utf-8\r\n"
        f"Content-Length: {len(body)}\r\n"
        "Connection: close\r\n"
        "\r\n"
    )
    writer.write(head.encode() + body)
    await writer.drain()


async def _respond(path: str, handlers: dict[str, Handler]) -> tuple[HTTPStatus, str]:
    """Return the status and the body of the response."""
    handler = handlers.get(path)
    if handler is None:
        return HTTPStatus.NOT_FOUND, f"not found; available paths: {', '.join(handlers)}\n"
    try:
        text, is_ok = await handler()
    except Exception as error:  # noqa: BLE001  (a probe must always get a response)
        return HTTPStatus.SERVICE_UNAVAILABLE, f"internal error: {type(error).__name__}\n"
    status = HTTPStatus.OK if is_ok else HTTPStatus.SERVICE_UNAVAILABLE
    return status, text
