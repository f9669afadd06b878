"""The HTTP endpoint of a worker: `/metrics`, `/healthz` and `/readyz`."""

from __future__ import annotations

import asyncio
from asyncio import StreamReader, StreamWriter
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from http import HTTPStatus

from memberflow.client.errors import UNAVAILABLE, CommandError

#: The answer to a path: the text, and whether all is well.
Answer = Callable[[], Coroutine[None, None, tuple[str, bool]]]

# Seconds from the connection to the last byte of its answer.
_PATIENCE = 15.0
# Each client is an open file, and the worker needs others for Temporal and etcd.
_MAX_CLIENTS = 32


@asynccontextmanager
async def serving(address: tuple[str, int], answers: dict[str, Answer]) -> AsyncIterator[None]:
    """
    Answers HTTP requests until the block ends, on the event loop of this call. A loop that stands still answers none.

    Where too many clients are connected, the first of them loses its connection. Raises CommandError with
    UNAVAILABLE when the address cannot be listened at.
    """
    clients: dict[StreamWriter, None] = {}

    async def serve(reader: StreamReader, writer: StreamWriter) -> None:
        if len(clients) >= _MAX_CLIENTS:
            first = next(iter(clients))
            del clients[first]
            first.transport.abort()
        clients[writer] = None
        with suppress(TimeoutError, OSError, ValueError, IndexError):  # it went away, or spoke no HTTP
            async with asyncio.timeout(_PATIENCE):
                await _answer(reader, writer, answers)
        clients.pop(writer, None)
        writer.close()

    host, port = address
    try:
        server = await asyncio.start_server(serve, host, port)
    except OSError as error:
        # At a boot, the address may come later than the worker. So it is started again.
        message = f"cannot listen at {host}:{port} for the metrics: {error.strerror or error}"
        raise CommandError(UNAVAILABLE, message, "change --metrics or MEMBERFLOW_METRICS") from error
    try:
        yield
    finally:
        server.close()


async def _answer(reader: StreamReader, writer: StreamWriter, answers: dict[str, Answer]) -> None:
    path = (await reader.readline()).decode().split()[1].partition("?")[0]
    while (await reader.readline()).strip():
        pass  # the headers say nothing that matters here
    status, text = HTTPStatus.NOT_FOUND, f"there are {', '.join(answers)}\n"
    if answer := answers.get(path):
        try:
            text, is_well = await answer()
        except Exception as error:  # noqa: BLE001  (a probe must be answered, whatever went wrong)
            text, is_well = f"no answer: {type(error).__name__}\n", False
        status = HTTPStatus.OK if is_well else HTTPStatus.SERVICE_UNAVAILABLE
    body = text.encode()
    head = [f"HTTP/1.1 {status.value} {status.phrase}", "Content-Type: text/plain; version=0.0.4; charset=utf-8"]
    head += [f"Content-Length: {len(body)}", "Connection: close", "", ""]
    writer.write("\r\n".join(head).encode() + body)
    await writer.drain()
