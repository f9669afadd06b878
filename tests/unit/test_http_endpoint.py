"""Tests for the worker's HTTP endpoint, including its limits on idle and concurrent clients."""

from __future__ import annotations

import asyncio
import re
import socket
from contextlib import AsyncExitStack

import pytest

from memberflow.local.processes import free_port
from memberflow.monitoring import endpoint
from memberflow.monitoring.endpoint import serve_http
from memberflow.settings import read_settings
from support.harness.etcd_tools import skip_unavailable
from support.repository import ROOT

MANIFEST = ROOT / "deploy" / "kubernetes.yaml"


async def healthy():
    return "ok\n", True


async def broken():
    raise KeyError("a bug")


async def get(port, path, host="127.0.0.1"):
    """Return the status code and the body of a GET request."""
    reader, writer = await asyncio.open_connection(host, port)
    writer.write(f"GET {path} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
    head, _, body = (await reader.read()).partition(b"\r\n\r\n")
    writer.close()
    return int(head.split()[1]), body.decode()


async def test_paths_are_routed_to_handlers():
    """A handler that raises results in a 503 response."""
    port = free_port()
    async with serve_http(("127.0.0.1", port), {"/healthz": healthy, "/metrics": broken}):
        assert await get(port, "/healthz?verbose") == (200, "ok\n")
        assert await get(port, "/metrics") == (503, "internal error: KeyError\n")
        assert await get(port, "/") == (404, "not found; available paths: /healthz, /metrics\n")


@pytest.mark.parametrize(("family", "pod_ip"), [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")])
async def test_kubernetes_manifest_serves_probes_in_both_ip_families(family, pod_ip):
    try:
        socket.create_server((pod_ip, 0), family=family).close()
    except OSError:
        skip_unavailable(f"the loopback interface does not have the address {pod_ip}: enable IPv6")
    [host] = re.findall(r"--metrics=(.*):9464", MANIFEST.read_text())
    port = free_port()
    async with serve_http(read_settings(metrics=f"{host}:{port}").metrics, {"/healthz": healthy}):
        assert await get(port, "/healthz", pod_ip) == (200, "ok\n")


async def test_idle_clients_do_not_block_new_clients(monkeypatch):
    """The oldest connection is closed to make room."""
    monkeypatch.setattr(endpoint, "_MAX_CLIENTS", 3)
    port = free_port()
    async with serve_http(("127.0.0.1", port), {"/healthz": healthy}), AsyncExitStack() as stack:
        idle_readers = []
        for _ in range(4):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            stack.callback(writer.close)
            idle_readers.append(reader)
        assert await asyncio.wait_for(get(port, "/healthz"), 5) == (200, "ok\n")


async def test_connection_burst_is_capped(monkeypatch):
    monkeypatch.setattr(endpoint, "_MAX_CLIENTS", 3)
    port = free_port()
    async with serve_http(("127.0.0.1", port), {"/healthz": healthy}), AsyncExitStack() as stack:
        burst = await asyncio.gather(*(asyncio.open_connection("127.0.0.1", port) for _ in range(20)))
        reads = []
        for reader, writer in burst:
            stack.callback(writer.close)
            reads.append(asyncio.create_task(reader.read()))
        done, _ = await asyncio.wait(reads, timeout=2)
        assert len(done) == 17


async def test_incomplete_request_times_out(monkeypatch):
    monkeypatch.setattr(endpoint, "_REQUEST_TIMEOUT", 0.1)
    port = free_port()
    async with serve_http(("127.0.0.1", port), {"/healthz": healthy}):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"GET /healthz HTTP/1.1\r\nHost: x\r\n")
        assert await asyncio.wait_for(reader.read(), 5) == b""
        writer.close()
