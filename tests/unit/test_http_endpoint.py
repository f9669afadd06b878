"""Clients that are silent or many hold little of a worker's endpoint, and nothing of the worker."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack

from memberflow.local.processes import free_port
from memberflow.monitoring import endpoint
from memberflow.monitoring.endpoint import serve_http


async def fine():
    return "ok\n", True


async def broken():
    raise KeyError("a slip")


async def get(port, path):
    """The status line's code and the body."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(f"GET {path} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
    head, _, body = (await reader.read()).partition(b"\r\n\r\n")
    writer.close()
    return int(head.split()[1]), body.decode()


async def test_each_path_has_its_answer():
    """A slip in a probe is an answer, too."""
    port = free_port()
    async with serve_http(("127.0.0.1", port), {"/healthz": fine, "/metrics": broken}):
        assert await get(port, "/healthz?verbose") == (200, "ok\n")
        assert await get(port, "/metrics") == (503, "no answer: KeyError\n")
        assert await get(port, "/") == (404, "there are /healthz, /metrics\n")


async def test_silent_clients_keep_no_other_from_its_answer(monkeypatch):
    """The one that came first makes room."""
    monkeypatch.setattr(endpoint, "_MAX_CLIENTS", 3)
    port = free_port()
    async with serve_http(("127.0.0.1", port), {"/healthz": fine}), AsyncExitStack() as stack:
        silent = []
        for _ in range(4):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            stack.callback(writer.close)
            silent.append(reader)
        assert await asyncio.wait_for(get(port, "/healthz"), 5) == (200, "ok\n")


async def test_a_burst_of_clients_keeps_few_connections(monkeypatch):
    monkeypatch.setattr(endpoint, "_MAX_CLIENTS", 3)
    port = free_port()
    async with serve_http(("127.0.0.1", port), {"/healthz": fine}), AsyncExitStack() as stack:
        burst = await asyncio.gather(*(asyncio.open_connection("127.0.0.1", port) for _ in range(20)))
        ends = []
        for reader, writer in burst:
            stack.callback(writer.close)
            ends.append(asyncio.create_task(reader.read()))
        done, _ = await asyncio.wait(ends, timeout=2)
        assert len(done) == 17


async def test_a_client_that_says_nothing_is_left(monkeypatch):
    """However many bytes came."""
    monkeypatch.setattr(endpoint, "_REQUEST_TIMEOUT", 0.1)
    port = free_port()
    async with serve_http(("127.0.0.1", port), {"/healthz": fine}):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"GET /healthz HTTP/1.1\r\nHost: x\r\n")
        assert await asyncio.wait_for(reader.read(), 5) == b""
        writer.close()
