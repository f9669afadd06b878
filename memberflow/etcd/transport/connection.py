"""Connections to a single etcd endpoint: a gRPC channel opened by etcd3's client, and HTTP on the same port."""

from __future__ import annotations

import os
import socket
import ssl
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, NoReturn, TypeVar
from urllib.parse import urlsplit

import grpc
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from memberflow.etcd import stubs
from memberflow.etcd.transport.certificates import ENCRYPTED_KEY, read_authorities, read_trusted_certificates
from memberflow.etcd.transport.http_client import HttpClient, Response, open_socket
from memberflow.etcd.transport.verification import FallbackContext, matching_name, presented_chain
from memberflow.membership.etcd import ConnectionConfig
from memberflow.membership.reasons.errors import InvalidConfiguration
from memberflow.membership.reasons.escaping import sanitize_prose
from memberflow.membership.reasons.etcd_errors import EtcdError, Kind
from memberflow.threads import in_background

stubs.install()

import etcd3  # noqa: E402  (its own stubs must not load)

# The largest gRPC response is a member list of a few kB.
MAX_MESSAGE_BYTES = 1024 * 1024

# The longest supported round trip between a worker and a member, in seconds. Timeouts leave room for it.
MAX_ROUND_TRIP = 0.4

# Seconds of inactivity after which a connection closes its socket. A worker serves many clusters, and each socket uses
# a file descriptor. gRPC applies its idle timeout only once per channel (measured with 1.85.1), so the next request
# needs a new Connection.
IDLE_TIMEOUT = 50

# With this metadata, a member without a leader fails a request at once instead of hanging.
REQUIRE_LEADER = ("hasleader", "true")

# Retries are left to the workflow. A member that comes up must be noticed within a second, whereas gRPC's default
# reconnect backoff grows to 120 s.
_OPTIONS = (
    ("grpc.enable_retries", 0),
    ("grpc.max_receive_message_length", MAX_MESSAGE_BYTES),
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.max_reconnect_backoff_ms", 500),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.client_idle_timeout_ms", 1000 * IDLE_TIMEOUT),
    # Connect to members directly, ignoring any proxy set in the environment.
    ("grpc.enable_http_proxy", 0),
    # A machine that loses power does not close its connections. etcd allows a ping every 5 s during a request.
    ("grpc.keepalive_time_ms", 20_000),
    ("grpc.keepalive_timeout_ms", 5_000),
)

# The TLS 1.2 cipher suites that gRPC offers. Security level 1 admits 1024-bit RSA keys, as gRPC and Go do.
_CIPHERS = "ECDHE+AESGCM:ECDHE+CHACHA20:@SECLEVEL=1"

T = TypeVar("T")


class _Etcd3Client(etcd3.Etcd3Client):  # type: ignore[misc]
    """etcd3's client, without the expired certificates of a CA bundle. gRPC would prefer one to its renewal."""

    def __init__(self, pinned: x509.Certificate | None, **settings: Any) -> None:
        self._pinned_pem = pinned.public_bytes(Encoding.PEM) if pinned else b""
        super().__init__(**settings)

    def _get_secure_creds(self, ca: Path, key: Path | None, cert: Path | None) -> grpc.ChannelCredentials:
        key_pem = key.read_bytes() if key else None
        cert_pem = cert.read_bytes() if cert else None
        return grpc.ssl_channel_credentials(self._pinned_pem + read_trusted_certificates(ca), key_pem, cert_pem)


class Connection:
    """
    A gRPC channel to one endpoint. Its socket closes after IDLE_TIMEOUT idle seconds, or on garbage collection.

    The constructor raises EtcdError (Unreachable) for a malformed client URL, and InvalidConfiguration for unusable
    certificate files.
    """

    def __init__(self, url: str, config: ConnectionConfig) -> None:
        try:
            host, port = host_and_port(url)
        except ValueError as error:
            raise EtcdError(Kind.Unreachable, str(error), endpoint=url) from None
        self.url = url
        self._config = config
        self._context = tls_context(config) if url.startswith("https://") else None
        #: The monotonic time at which the connection was created.
        self.created_at = time.monotonic()
        #: The monotonic time at which its last request started.
        self.last_used = self.created_at
        #: Whether a read has been sent, so that the next one does not have to wait for the channel to connect.
        self.has_read = False
        self.http = HttpClient(host, port, self._context)
        #: Whether the endpoint's certificate has been verified. Always true without TLS.
        self.is_verified = self._context is None
        #: Whether gRPC has been told to trust the endpoint's current certificate. It may reject the next one.
        self.is_pinned = False
        #: The RPCs of etcd's Cluster, Maintenance and Auth services, by name.
        self.methods = self._open_channel(pinned=None)

    def verify(self, timeout: float) -> None:
        """
        Verify the endpoint's certificate within `timeout` seconds. Raises OSError, or InvalidConfiguration.

        gRPC's verification shares two of OpenSSL's limits (see `verification`). So if only the fallback accepts the
        certificate, the channel is replaced with one that trusts that very certificate.
        """
        if self._context is None:
            return
        deadline = time.monotonic() + timeout

        def handshake(context: ssl.SSLContext) -> None:
            chain = fetch_certificates(self.url, context, deadline - time.monotonic())
            if isinstance(context, FallbackContext):
                self.http = HttpClient(*host_and_port(self.url), context)
                self.methods = self._open_channel(pinned=chain[0])
                self.is_pinned = True

        with_fallback(handshake, self._context, self._config)
        self.is_verified = True

    def _open_channel(self, pinned: x509.Certificate | None) -> dict[str, Any]:
        """Create a channel, which connects on first use, and return its RPCs by name."""
        host, port = host_and_port(self.url)
        config = self._config
        files = {"ca_cert": config.ca, "cert_cert": config.cert, "cert_key": config.key} if self._context else {}
        options: list[tuple[str, int | str]] = [*_OPTIONS]
        # Despite its name, this option is the timeout for connecting, which takes two round trips, or three with TLS.
        options.append(("grpc.min_reconnect_backoff_ms", 1500 if self._context else 1000))
        name = matching_name(pinned, host) if pinned else None
        if name and name.startswith("*."):
            # gRPC does not expand `*.etcd`, but accepts a name that equals it (`does_entry_match_name` in its source).
            options.append(("grpc.ssl_target_name_override", name))
        try:
            target = f"[{host}]" if ":" in host else host
            client = _Etcd3Client(pinned, host=target, port=port, grpc_options=options, **files)
        except (OSError, ValueError) as error:
            raise InvalidConfiguration(f"cannot load the cluster's certificate files: {error}") from error
        return _methods_by_name(client.channel)


def _methods_by_name(channel: grpc.Channel) -> dict[str, Any]:
    """Return the RPCs of etcd's Cluster, Maintenance and Auth services. A generated stub has one attribute for each."""
    generated = stubs.rpc_pb2_grpc
    methods: dict[str, Any] = {}
    for stub_class in (generated.ClusterStub, generated.MaintenanceStub, generated.AuthStub):
        methods |= vars(stub_class(channel))
    return methods


def with_fallback(request: Callable[[ssl.SSLContext], T], context: ssl.SSLContext, config: ConnectionConfig) -> T:
    """
    Run `request` with `context`, and again with a `FallbackContext` if OpenSSL rejects the server's certificate.

    If both reject it, this raises OpenSSL's SSLCertVerificationError.
    """
    try:
        return request(context)
    except ssl.SSLCertVerificationError as error:
        fallback = FallbackContext.trusting(read_authorities(config.ca))
        _configure_client(fallback, config)
        try:
            return request(fallback)
        except ssl.SSLCertVerificationError:
            raise error from None


def verified_get(url: str, path: str, config: ConnectionConfig, timeout: float) -> Response:
    """Like `http_get`, but with a cluster's TLS settings if the URL uses https. Also raises InvalidConfiguration."""
    if not url.startswith("https://"):
        return http_get(url, path, None, timeout)
    deadline = time.monotonic() + timeout

    def get(context: ssl.SSLContext) -> Response:
        return http_get(url, path, context, deadline - time.monotonic())

    return with_fallback(get, tls_context(config), config)


def http_get(
    url: str, path: str, context: ssl.SSLContext | None, timeout: float, headers: Mapping[str, str] | None = None
) -> Response:
    """GET `path` on a connection of its own. Raises ValueError for a malformed URL, and otherwise as HttpClient."""
    return HttpClient(*host_and_port(url), context).get(path, timeout, headers)


def fetch_certificates(url: str, context: ssl.SSLContext, timeout: float) -> list[x509.Certificate]:
    """Return an endpoint's `presented_chain`. Raises OSError (including ssl.SSLError) if the handshake fails."""
    host, port = host_and_port(url)
    deadline = time.monotonic() + timeout
    with open_socket(host, port, timeout) as tcp_socket:
        tcp_socket.settimeout(max(0.001, deadline - time.monotonic()))  # for the whole handshake
        # Go and gRPC ignore the trailing dot of an absolute name, but OpenSSL does not.
        with context.wrap_socket(tcp_socket, server_hostname=host.removesuffix(".")) as tls_socket:
            return presented_chain(tls_socket)


def connection_refused(url: str, timeout: float) -> bool:
    """Return whether every address of the URL's host refuses the connection, meaning that nothing listens there."""
    try:
        _connect_and_close(url, timeout)
    except ExceptionGroup as group:
        return all(isinstance(error, ConnectionRefusedError) for error in group.exceptions)
    except (OSError, ValueError):
        return False  # the name does not resolve, or the attempt timed out
    return False


def accepts_connections(url: str, timeout: float) -> bool:
    """Return whether a TCP connection to the URL's host and port can be established within `timeout` seconds."""
    try:
        _connect_and_close(url, timeout)
    except (ExceptionGroup, OSError, ValueError):
        return False
    return True


def _connect_and_close(url: str, timeout: float) -> None:
    """
    Open a TCP connection and close it again. It uses a thread, because `timeout` does not limit a DNS lookup.

    Raises an ExceptionGroup with the error of each address, OSError if the name does not resolve or the time is up, and
    ValueError for a malformed URL.
    """
    address = host_and_port(url)

    def connect() -> None:
        socket.create_connection(address, timeout, all_errors=True).close()

    in_background(connect, "connect").result(timeout)


def host_and_port(url: str) -> tuple[str, int]:
    """Return the host and port of a URL. Raises ValueError if either is missing."""
    parts = urlsplit(url)
    host = parts.hostname or ""
    # gRPC would decode a percent-encoded name, and so undo `sanitize_url`. In an IPv6 address, "%" starts the zone.
    is_percent_encoded = "%" in host and ":" not in host
    if not host or not parts.port or is_percent_encoded:
        raise ValueError(f"{url!r} is not a client URL")
    return host, parts.port


def tls_context(config: ConnectionConfig) -> ssl.SSLContext:
    """Build a TLS context from a cluster's files. Raises InvalidConfiguration, naming the unusable file."""
    try:
        context = ssl.create_default_context(cafile=config.ca)
    except (OSError, ValueError) as error:
        raise InvalidConfiguration(f"cannot load ca {config.ca}: {describe_error(error)}") from error
    # Verify as etcd's own clients do, whatever this Python's defaults are (3.13 adds VERIFY_X509_STRICT). Go does not
    # enforce RFC 5280's profile, trusts an intermediate CA without its root, and rejects a host name in the CN.
    context.verify_flags = ssl.VERIFY_X509_TRUSTED_FIRST | ssl.VERIFY_X509_PARTIAL_CHAIN
    context.hostname_checks_common_name = False
    _configure_client(context, config)
    return context


def unverified_tls_context(config: ConnectionConfig) -> ssl.SSLContext:
    """Build a TLS context that presents the client certificate, and accepts any server. Raises InvalidConfiguration."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    _configure_client(context, config)
    return context


def _configure_client(context: ssl.SSLContext, config: ConnectionConfig) -> None:
    """Set the cipher suites, and load the client certificate. Raises InvalidConfiguration."""

    def refuse_passphrase() -> NoReturn:
        """Keep OpenSSL from prompting on the worker's terminal."""
        raise InvalidConfiguration(f"key {config.key} {ENCRYPTED_KEY}")

    context.set_ciphers(_CIPHERS)
    if config.cert:
        try:
            context.load_cert_chain(config.cert, config.key, refuse_passphrase)
        except (OSError, ValueError) as error:
            raise InvalidConfiguration(
                f"cannot load cert {config.cert} with key {config.key}: {describe_error(error)}"
            ) from error


def describe_error(error: Exception) -> str:
    """Return the OS or OpenSSL message for an error, without error numbers or CPython source locations."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return error.verify_message
    if isinstance(error, ssl.SSLError) and error.reason:
        return error.reason.lower().replace("_", " ")
    if isinstance(error, TimeoutError):
        return "timed out"
    has_own_error_numbers = isinstance(error, (ssl.SSLError, socket.gaierror))
    if isinstance(error, OSError) and error.errno and not has_own_error_numbers:
        return os.strerror(error.errno).lower()  # asyncio replaces the text with the address
    if isinstance(error, OSError) and error.strerror:
        return error.strerror.lower()
    return sanitize_prose(str(error)) or type(error).__name__  # it may quote the response
