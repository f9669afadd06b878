"""A reverse proxy for Temporal that can terminate TLS, serve error pages, and fail in the ways that real proxies do."""

from __future__ import annotations

import select
import socket
import ssl
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Self

import trustme
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import StreamEnded
from h2.exceptions import ProtocolError

#: Serves one connection, after the TLS handshake if there is one.
Handler = Callable[[socket.socket], None]


class ReverseProxy:
    """Listens on a free loopback port for the duration of a `with` block."""

    def __init__(self, handler: Handler, tls: ssl.SSLContext | None = None) -> None:
        self._handler = handler
        self._tls = tls
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._open_connections: list[socket.socket] = []
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"

    def __enter__(self) -> Self:
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self._drop_connections()

    def restart(self, handler: Handler, tls: ssl.SSLContext | None = None) -> None:
        """Drop all connections, and serve new ones with this configuration."""
        self._handler = handler
        self._tls = tls
        self._drop_connections()

    def _drop_connections(self) -> None:
        for connection in list(self._open_connections):
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                connection, _ = self._listener.accept()
                threading.Thread(target=self._serve, args=(connection,), daemon=True).start()

    def _serve(self, connection: socket.socket) -> None:
        self._open_connections.append(connection)
        with connection, suppress(OSError, ProtocolError):
            if self._tls:
                with self._tls.wrap_socket(connection.dup(), server_side=True) as secured:
                    self._handler(secured)
            else:
                self._handler(connection)
        self._open_connections.remove(connection)


def server_tls(certificate: trustme.LeafCert, client_ca: trustme.CA | None = None) -> ssl.SSLContext:
    """Return a server's TLS settings. With `client_ca`, it requires a client certificate from that CA."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.set_alpn_protocols(["h2"])
    certificate.configure_cert(context)
    if client_ca:
        client_ca.configure_trust(context)
        context.verify_mode = ssl.CERT_REQUIRED
    return context


def forward_to(address: str) -> Handler:
    def forward(client: socket.socket) -> None:
        host, _, port = address.rpartition(":")
        with socket.create_connection((host, int(port))) as backend:
            while True:
                readable, _, _ = select.select([client, backend], [], [])
                for source in readable:
                    data = source.recv(65536)  # more than a TLS record, so that none of it stays buffered
                    if not data:
                        return
                    (backend if source is client else client).sendall(data)

    return forward


def error_page(status: int, body: bytes = b"") -> Handler:
    """Respond to every HTTP/2 request with this status and HTML body."""

    def respond(client: socket.socket) -> None:
        http = H2Connection(H2Configuration(client_side=False))
        http.initiate_connection()
        while data := client.recv(65536):
            for event in http.receive_data(data):
                if isinstance(event, StreamEnded):
                    headers = [(":status", str(status)), ("content-type", "text/html")]
                    http.send_headers(event.stream_id, headers, end_stream=not body)
                    if body:
                        http.send_data(event.stream_id, body, end_stream=True)
            client.sendall(http.data_to_send())

    return respond


def reply_with(response: bytes) -> Handler:
    """Send these bytes in response to anything, and wait for the client to close the connection."""

    def reply(client: socket.socket) -> None:
        client.recv(65536)
        client.sendall(response)
        while client.recv(65536):
            pass

    return reply


def close_connection(_: socket.socket) -> None:
    """Behave like a TCP proxy without a backend."""
