"""
Runs the local Temporal dev server in a network that other users cannot reach, and proxies connections to it.

Where the system supports it, the supervisor starts this process in its own network namespace. A listening socket
belongs to the namespace in which it was opened, so the supervisor opens the listeners and this process inherits them.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import socket
import subprocess
import sys
from asyncio import StreamReader, StreamWriter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from secrets import randbelow
from urllib.parse import quote, urlsplit

from memberflow.client.errors import FAILED, CommandError
from memberflow.local.background import SupervisorInfo
from memberflow.local.processes import exit_with_parent, free_port, isolated_environment
from memberflow.local.temporal_server import (
    FAIRNESS,
    LOG_PREFIX,
    database_args,
    prepare_database,
    server_command,
)

# Retain closed workflows for 90 days instead of the default of one day.
_SET_RETENTION = ("operator", "namespace", "update", "--namespace=default", "--retention=90d")
_DISABLE_HTTP_API = ("--dynamic-config-value", 'frontend.httpAllowedHosts=["none.invalid"]')
_DISABLE_NEWS = "--ui-disable-news-fetch"  # the news site would learn the UI's secret host name
# The UI's start page shows only changes, and hides cluster locks and read-only workflows.
_CHANGES_QUERY = "WorkflowType IN ('JoinMember', 'RemoveMember', 'ReplaceMember', 'ApplyMembers')"
START_PAGE = f"/namespaces/default/workflows?query={quote(_CHANGES_QUERY)}"
# Ends the headers in HTTP/1, and also occurs in the HTTP/2 preface.
_END_OF_HEADERS = b"\r\n\r\n"
_REDIRECT = f"HTTP/1.1 302 Found\r\nLocation: {START_PAGE}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n".encode()
_FORBIDDEN = (
    b"HTTP/1.1 403 Forbidden\r\nConnection: close\r\n\r\n"
    b"This URL lacks the UI's secret host name. Run `memberflow up` to print the full URL.\n"
)


class ProxyOptions(SupervisorInfo):
    """What the supervisor passes to this process, as JSON in the variable PROXY."""

    #: The state directory.
    directory: str
    #: The file descriptors of the inherited listeners: the UI's first, followed by Temporal's.
    listeners: list[int]


async def serve(options: ProxyOptions) -> int:
    """Run the server and the proxy until the server exits, and return its exit code."""
    directory = Path(options["directory"])
    cli = options["temporal_cli"]
    port = free_port()
    ui_port = free_port()
    ui_ip = _choose_ui_ip(is_isolated=options["isolated"])
    try:
        marker = prepare_database(directory, cli)  # the executable may have been replaced since it was selected
    except CommandError as error:
        _log(f"Error: {error.message}\nNext: {error.hint}".encode())
        return FAILED
    flags = (*database_args(directory), *FAIRNESS, *_DISABLE_HTTP_API, *_disable_news(cli, directory))
    command = server_command(cli, port, ui_port, *flags, "--ui-ip", ui_ip)
    server = await asyncio.create_subprocess_exec(
        *command, env=isolated_environment(directory), stdout=subprocess.PIPE, stderr=subprocess.PIPE
    )
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, server.terminate)
    assert server.stdout
    assert server.stderr
    log_task = asyncio.create_task(_log_stream(server.stderr))
    if await server.stdout.readline():  # the server prints its first line once it is ready
        if marker.exists():  # the database is new
            await _set_retention(cli, port, directory)
            _remove_durably(marker)
        await _start_proxies(options, temporal=("127.0.0.1", port), ui=(ui_ip, ui_port))
        await server.stdout.read()
    await log_task
    return await server.wait()


def _choose_ui_ip(*, is_isolated: bool) -> str:
    if is_isolated or sys.platform != "linux":
        return "127.0.0.1"
    # Without a network namespace, the UI can be reached directly, bypassing the secret host name. A malicious web
    # page would at least have to guess this address.
    return f"127.{randbelow(256)}.{randbelow(256)}.{randbelow(254) + 1}"


async def _set_retention(cli: str, port: int, directory: Path) -> None:
    command = [cli, *_SET_RETENTION, "--address", f"127.0.0.1:{port}"]
    result = await asyncio.to_thread(
        subprocess.run, command, env=isolated_environment(directory), stderr=subprocess.PIPE
    )
    _log(result.stderr)
    result.check_returncode()


def _remove_durably(marker: Path) -> None:
    marker.unlink()
    # Otherwise the marker could reappear after a power failure, and the database would be deleted.
    directory = os.open(marker.parent, os.O_RDONLY)
    os.fsync(directory)
    os.close(directory)


async def _start_proxies(options: ProxyOptions, *, temporal: tuple[str, int], ui: tuple[str, int]) -> None:
    """Forward the connections of the inherited listeners to the server's own addresses."""
    ui_listener, *temporal_listeners = (socket.socket(fileno=fd) for fd in options["listeners"])
    secret_host = urlsplit(options["ui"]).hostname
    assert secret_host
    await _listen(ui_listener, partial(_proxy_ui, ui, secret_host))
    for listener in temporal_listeners:
        await _listen(listener, partial(_proxy_temporal, temporal))


def _disable_news(cli: str, directory: Path) -> list[str]:
    """Return the flag that disables the UI's news feed. Versions that lack the flag have no news feed."""
    command = [cli, "server", "start-dev", "--help"]
    usage = subprocess.run(command, env=isolated_environment(directory), capture_output=True, check=True).stdout
    return [_DISABLE_NEWS] if _DISABLE_NEWS.encode() in usage else []


async def _log_stream(stream: StreamReader) -> None:
    while output := await stream.read(65536):
        _log(output)


def _log(output: bytes) -> None:
    """Append Temporal's output to the shared log, with a prefix that distinguishes it from the worker's."""
    with suppress(OSError):  # a full disk must not stop the proxy
        os.write(2, b"".join(LOG_PREFIX.encode() + line + b"\n" for line in output.splitlines()))


async def _listen(listener: socket.socket, handler: Callable[[StreamReader, StreamWriter], Awaitable[None]]) -> None:
    async def serve(reader: StreamReader, client: StreamWriter) -> None:
        with suppress(OSError, EOFError, asyncio.LimitOverrunError):
            await handler(reader, client)
        client.close()

    await asyncio.start_server(serve, sock=listener)


async def _proxy_temporal(server: tuple[str, int], reader: StreamReader, client: StreamWriter) -> None:
    """Forward a connection to Temporal. The SDK treats this as a proxy and sends CONNECT first; others do not."""
    head = await reader.readuntil(_END_OF_HEADERS)
    if head.startswith(b"CONNECT"):
        client.write(b"HTTP/1.1 200 OK\r\n\r\n")
        head = b""
    await _forward(head, reader, client, server)


async def _proxy_ui(server: tuple[str, int], secret_host: str, reader: StreamReader, client: StreamWriter) -> None:
    """
    Forward a connection to the UI if its first request has the secret host name.

    Checking the first request is enough, because a browser uses a separate connection for each host name.
    """
    head = await reader.readuntil(_END_OF_HEADERS)
    if f"\r\nhost: {secret_host}:".encode() not in head.lower():
        client.write(_FORBIDDEN)
    elif head.startswith(b"GET / "):
        client.write(_REDIRECT)
    else:
        await _forward(head, reader, client, server)


async def _forward(head: bytes, reader: StreamReader, client: StreamWriter, server: tuple[str, int]) -> None:
    """Send `head` to the server, then copy data in both directions until both sides have closed."""
    server_reader, server_writer = await asyncio.open_connection(*server)
    server_writer.write(head)
    await asyncio.gather(_copy(reader, server_writer), _copy(server_reader, client))
    server_writer.close()


async def _copy(source: StreamReader, target: StreamWriter) -> None:
    with suppress(OSError):
        while data := await source.read(65536):
            target.write(data)
            await target.drain()
    with suppress(OSError):
        target.write_eof()


if __name__ == "__main__":
    exit_with_parent()
    sys.exit(asyncio.run(serve(json.loads(os.environ.pop("PROXY")))))
