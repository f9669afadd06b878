"""
One endpoint of a cluster: a gRPC channel, which etcd3's client opens, and plain HTTP on the same port.

A member may lie. So each answer over HTTP has a size limit, and one deadline from the resolution of the name to the
last byte.
"""

from __future__ import annotations

import socket
import ssl
import time
from contextlib import closing, suppress
from email.message import Message
from functools import partial
from http.client import HTTPConnection, HTTPSConnection
from typing import Any
from urllib.parse import urlsplit

from memberflow.etcd import stubs
from memberflow.membership.errors import InvalidConfiguration
from memberflow.membership.etcd import Access
from memberflow.membership.etcd_errors import EtcdError, Kind
from memberflow.threads import in_background

stubs.install()

import etcd3  # noqa: E402  (its own stubs must not load)

# Bytes. The largest answer over gRPC is a member list of some kB. Of the pages, `/debug/vars` has some 20 kB.
MAX_MESSAGE_BYTES = 1024 * 1024
MAX_PAGE_BYTES = 1024 * 1024

# Seconds without a call after which a connection closes its socket. A worker looks at many clusters, and each socket
# costs it a file. gRPC does so once for each channel (measured with 1.85.1), so the next call needs another connection.
IDLE_TIMEOUT = 50

# Only the workflow retries. A member that comes up must be noticed within a second, not after gRPC's 120.
_OPTIONS = (
    ("grpc.enable_retries", 0),
    ("grpc.max_receive_message_length", MAX_MESSAGE_BYTES),
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.min_reconnect_backoff_ms", 1000),
    ("grpc.max_reconnect_backoff_ms", 500),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.client_idle_timeout_ms", 1000 * IDLE_TIMEOUT),
    # Calls go to the members themselves, not to a proxy that the environment names.
    ("grpc.enable_http_proxy", 0),
    # A machine without power closes no connection. etcd allows a ping every 5 s while a call is under way.
    ("grpc.keepalive_time_ms", 20_000),
    ("grpc.keepalive_timeout_ms", 5_000),
)


class Connection:
    """
    The calls of one endpoint. Its socket is closed IDLE_TIMEOUT seconds after the last one, or when it is dropped.

    The constructor raises Unreachable for a malformed client URL, and InvalidConfiguration for unusable certificate
    files.
    """

    def __init__(self, url: str, access: Access) -> None:
        try:
            host, port = host_and_port(url)
        except ValueError as error:
            raise EtcdError(Kind.Unreachable, str(error), endpoint=url) from None
        self.url = url
        self.context = tls_context(access) if url.startswith("https://") else None
        #: Seconds on the monotonic clock at which the last call began.
        self.used = time.monotonic()
        #: Whether the endpoint has shown that its certificate is good, or needs none.
        self.is_checked = self.context is None
        files = {"ca_cert": access.ca, "cert_cert": access.cert, "cert_key": access.key} if self.context else {}
        try:
            client = etcd3.client(host=f"[{host}]" if ":" in host else host, port=port, grpc_options=_OPTIONS, **files)
        except (OSError, ValueError) as error:
            raise InvalidConfiguration(f"certificate files of the cluster: {error}") from error
        generated = stubs.rpc_pb2_grpc
        kinds = (generated.ClusterStub, generated.MaintenanceStub, generated.AuthStub)
        services = (kind(client.channel) for kind in kinds)
        #: The calls of etcd's services, by their names.
        self.calls: dict[str, Any] = {name: call for service in services for name, call in vars(service).items()}


def get(url: str, path: str, context: ssl.SSLContext | None, within: float) -> tuple[Message, bytes]:
    """
    Headers and body of the page at `path` of an endpoint, over plain HTTP, within that many seconds in all.

    Raises ValueError for a malformed URL, OSError (TimeoutError and ssl.SSLError among them) or HTTPException.
    """
    host, port = host_and_port(url)
    kind = partial(HTTPSConnection, context=context) if context else HTTPConnection
    connection = kind(host, port, timeout=max(0.001, within))
    until, opened = time.monotonic() + within, list[socket.socket]()

    def ask() -> tuple[Message, bytes]:
        with closing(connection):
            connection.connect()
            opened.append(connection.sock)
            if time.monotonic() > until:
                raise TimeoutError
            connection.request("GET", path)
            answer = connection.getresponse()
            body = answer.read(MAX_PAGE_BYTES + 1)
            if len(body) > MAX_PAGE_BYTES:
                raise OSError(0, f"the page has more than {MAX_PAGE_BYTES} bytes")
            return answer.headers, body

    try:
        return in_background(ask, "http").result(within)  # the system's resolver knows no deadline
    except TimeoutError:
        for each in opened:  # a server that sends a byte now and then would keep the thread
            with suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
        raise


def certificate(url: str, context: ssl.SSLContext, within: float) -> bytes:
    """The certificate of an endpoint, as DER. Raises OSError where the handshake fails, ssl.SSLError among them."""
    host, port = host_and_port(url)

    def shake_hands() -> bytes:
        with (
            socket.create_connection((host, port), within) as plain,
            context.wrap_socket(plain, server_hostname=host) as secure,
        ):
            return secure.getpeercert(binary_form=True) or b""

    return in_background(shake_hands, "tls").result(within)


def connection_refused(url: str, within: float) -> bool:
    """Whether the host of a client URL refuses the connection at each of its addresses: no process listens there."""
    try:
        place = host_and_port(url)
        connecting = in_background(lambda: socket.create_connection(place, within, all_errors=True).close(), "connect")
        connecting.result(within)
    except ExceptionGroup as failed:
        return all(isinstance(error, ConnectionRefusedError) for error in failed.exceptions)
    except (OSError, ValueError):
        return False  # the name has no address, or there was no time
    return False


def host_and_port(url: str) -> tuple[str, int]:
    """Raises ValueError for a URL without them."""
    parts = urlsplit(url)
    if not parts.hostname or not parts.port:
        raise ValueError(f"{url!r} is not a client URL")
    return parts.hostname, parts.port


def tls_context(access: Access) -> ssl.SSLContext:
    """TLS with the files of a cluster. Raises InvalidConfiguration for an unusable file, with its key and path."""
    try:
        context = ssl.create_default_context(cafile=access.ca)
    except (OSError, ValueError) as error:
        raise InvalidConfiguration(f"ca {access.ca}: {reason_of(error)}") from error
    # etcd's own clients no longer accept a host name in the CN.
    context.hostname_checks_common_name = False
    if access.cert:
        try:
            context.load_cert_chain(access.cert, access.key)
        except (OSError, ValueError) as error:
            raise InvalidConfiguration(f"cert {access.cert} with key {access.key}: {reason_of(error)}") from error
    return context


def reason_of(error: Exception) -> str:
    """The system's or OpenSSL's words for an error, without their numbers and the place in Python's source."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return error.verify_message
    if isinstance(error, ssl.SSLError) and error.reason:
        return error.reason.lower().replace("_", " ")
    if isinstance(error, OSError) and error.strerror:
        return error.strerror.lower()
    return str(error) or type(error).__name__
