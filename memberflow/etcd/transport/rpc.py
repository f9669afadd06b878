"""Sends RPCs to the endpoints of one cluster. A read fans out to many endpoints; a mutation goes to one, once."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple, TypeVar

import grpc

from memberflow.etcd.transport.auth import Authenticator, Issuers, Token, asks_for_token, untrusted_url_error
from memberflow.etcd.transport.connection import MAX_ROUND_TRIP, REQUIRE_LEADER, Connection, accepts_connections
from memberflow.etcd.transport.connection_pool import ConnectionPool
from memberflow.etcd.transport.diagnostics import DIAGNOSIS_TIMEOUT, diagnose, needs_diagnosis
from memberflow.etcd.transport.errors import Responses, from_rpc, is_timeout
from memberflow.membership.etcd import ConnectionConfig
from memberflow.membership.reasons.errors import MemberflowError
from memberflow.membership.reasons.etcd_errors import EtcdError, Kind, has_kind

# A cluster has a handful of members. A list of thousands is bogus, and must not cause that many connections.
MAX_URLS = 64
# The size limit for a read's response. A member list has about 200 bytes per member, and Temporal rejects activity
# results of several megabytes.
MAX_RESPONSE_BYTES = 64 * 1024
# The least timeout in seconds for the first read on a connection, which takes four round trips with TLS.
FIRST_READ_TIMEOUT = 5 * MAX_ROUND_TRIP
# The timeout in seconds for a page. On a new connection, TCP, TLS 1.2 and slow start make that five round trips.
PAGE_TIMEOUT = 5 * MAX_ROUND_TRIP + 0.25
# A new token may not have been replicated to every member yet. If it is rejected, the read is repeated after each of
# these delays, in seconds.
TOKEN_RETRY_DELAYS = (0.02, 0.1, 0.3)

_NO_ISSUERS = Issuers()

S = TypeVar("S")
T = TypeVar("T")


class Page(NamedTuple):
    """An HTTP response from a member. The body is empty if the page is unavailable."""

    body: bytes = b""
    #: The `Date` header, which comes from the member's own clock.
    date: str = ""
    timed_out: bool = False


class _Call(NamedTuple):
    """An RPC's name and its request message."""

    method: str
    request: Any

    @property
    def needs_leader(self) -> bool:
        """False for a read that a member serves from its local state."""
        return self.method != "Status" and getattr(self.request, "linearizable", True)


class RpcClient:
    """Sends the requests of one cluster. `connections` and `auth` hold all of its state. Thread-safe."""

    def __init__(self, config: ConnectionConfig) -> None:
        self._config = config
        self.connections = ConnectionPool(config)
        self.auth = Authenticator(config, self.connections)

    # ---- Reads ----

    def read(
        self, urls: Iterable[str], method: str, request: Any, timeout: float, issuers: Issuers = _NO_ISSUERS
    ) -> Responses:
        """
        Send a read to all `urls` concurrently within `timeout` seconds, and return each response or error.

        A missing or rejected token is renewed at one of the `issuers`, and the request is repeated at the endpoints
        that rejected it. The timeout starts again after a renewal, and a new connection gets at least
        FIRST_READ_TIMEOUT.
        """
        call = _Call(method, request)
        deadline = time.monotonic() + timeout
        used_token = self.auth.token
        responses = self._read_all(urls, call, deadline)
        responses |= self._retry_on_new_connections(responses, call, deadline)
        if not self.auth.has_user:
            return responses

        if login_errors := self.auth.renew_if_needed(responses, method, used_token, issuers):
            return responses | login_errors
        if self.auth.token is not used_token:
            deadline = time.monotonic() + timeout
        responses |= self._retry_with_current_token(responses, call, deadline, used_token)
        responses |= self.auth.track_rejections(responses, method, used_token)
        responses |= self._reject_untrusted(responses)
        return responses

    def _retry_on_new_connections(self, responses: Responses, call: _Call, deadline: float) -> Responses:
        """Repeat the read where a connection has failed and a new one may succeed. Return the new responses."""
        failed = [url for url, result in responses.items() if has_kind(result, Kind.Unreachable, Kind.ConnectionLost)]
        reconnected = self.connections.resolve_again(failed)
        if not reconnected or time.monotonic() >= deadline:
            return {}
        retried = self._read_all(reconnected, call, deadline)
        # The first error says more than a timeout of the retry.
        return {url: result for url, result in retried.items() if not has_kind(result, Kind.DeadlineExceeded)}

    def _retry_with_current_token(
        self, responses: Responses, call: _Call, deadline: float, used_token: Token | None
    ) -> Responses:
        """Repeat the read where `used_token` was rejected, for as long as that may help. Return the new responses."""
        retried: Responses = {}
        for delay in TOKEN_RETRY_DELAYS:
            rejecting = [url for url, result in (responses | retried).items() if asks_for_token(result)]
            has_time = time.monotonic() + delay <= deadline
            if not (rejecting and has_time and self.auth.is_worth_retrying(used_token)):
                break
            time.sleep(delay)
            retried |= self._read_all(rejecting, call, deadline)
        return retried

    def _reject_untrusted(self, responses: Responses) -> Responses:
        """
        Return an error for each URL that has responded, although it must not receive the token.

        etcd serves some reads without a token, but such a member could not be sent a mutation as the leader.
        """
        responsive = (url for url, result in responses.items() if not isinstance(result, MemberflowError))
        return {url: untrusted_url_error(url) for url in responsive if self.auth.withholds_token(url)}

    def _read_all(self, urls: Iterable[str], call: _Call, deadline: float) -> Responses:
        """Send the read once to each URL, and wait for all of them."""
        urls = list(urls)
        token = self.auth.token

        def start(url: str) -> grpc.Future[Any] | MemberflowError:
            return self._start_read(url, call, deadline, token)

        # With threads, an unresponsive member delays only its own certificate check, not the requests to the others.
        may_block = not all(map(self.connections.is_ready, urls))
        futures = _map_in_threads(start, urls) if may_block else [start(url) for url in urls]
        responses = {url: self._await_read(url, future, token) for url, future in zip(urls, futures, strict=True)}
        return responses | self._diagnose_failures(responses, deadline)

    def _start_read(
        self, url: str, call: _Call, deadline: float, token: Token | None
    ) -> grpc.Future[Any] | MemberflowError:
        try:
            connection = self.connections.get(url, deadline - time.monotonic())
        except MemberflowError as error:
            return error
        timeout = deadline - time.monotonic()
        if not connection.has_read:
            timeout = max(timeout, FIRST_READ_TIMEOUT)
            connection.has_read = True
        return self._start(connection, call, timeout, token)

    def _await_read(
        self, url: str, future: grpc.Future[Any] | MemberflowError, token: Token | None
    ) -> Any | MemberflowError:
        if isinstance(future, MemberflowError):
            return future
        try:
            response = future.result()
        except grpc.RpcError as error:
            return self.auth.explain_read_error(from_rpc(error, url), token)
        if response.ByteSize() > MAX_RESPONSE_BYTES:
            message = f"the response is implausibly large for etcd ({response.ByteSize()} bytes)"
            return EtcdError(Kind.Unrecognized, message, endpoint=url)
        return response

    def _diagnose_failures(self, responses: Responses, deadline: float) -> Responses:
        """Return an error with the root cause for each connection failure that gRPC does not explain."""
        unexplained = [result for result in responses.values() if needs_diagnosis(result)]
        timeout = min(DIAGNOSIS_TIMEOUT, deadline - time.monotonic())
        if not unexplained or timeout <= 0:
            return {}
        diagnosed = _map_in_threads(lambda error: diagnose(error, self._config, timeout), unexplained)
        return {error.endpoint: error for error in diagnosed}

    def page(self, url: str, path: str, timeout: float) -> Page:
        """GET `path` from an endpoint over HTTP, without a token. Never raises."""
        deadline = time.monotonic() + timeout
        try:
            connection = self.connections.get(url, timeout)
            response = connection.http.get(path, deadline - time.monotonic())
        except (OSError, MemberflowError) as error:
            return Page(timed_out=isinstance(error, TimeoutError) or is_timeout(error))
        if response.status != 200:
            return Page()
        return Page(response.body, response.headers.get("Date", ""))

    def accepts_connections(self, url: str, timeout: float) -> bool:
        """Return whether an endpoint accepts a TCP connection. gRPC reports an older error until it has reconnected."""
        return accepts_connections(url, timeout)

    # ---- Mutations ----

    def send(self, url: str, method: str, request: Any, timeout: float) -> Any:
        """
        Send a mutation immediately and without retries, and return the response. Raises a MemberflowError on failure.

        This never logs in, because the delay would make the preceding safety checks stale. If the token is rejected,
        the next `read` or `Authenticator.ensure_recent_token` obtains a new one.
        """
        if self.auth.withholds_token(url):
            raise untrusted_url_error(url)
        connection = self.connections.get(url, timeout)
        token = self.auth.token
        try:
            return self._start(connection, _Call(method, request), timeout, token).result()
        except grpc.RpcError as error:
            raise self.auth.handle_mutation_error(from_rpc(error, url), token) from error

    def _start(self, connection: Connection, call: _Call, timeout: float, token: Token | None) -> grpc.Future[Any]:
        """Send a read or a mutation, without waiting for the response."""
        metadata = [REQUIRE_LEADER] if call.needs_leader else []
        metadata += self.auth.metadata(connection.url, token)
        method: grpc.UnaryUnaryMultiCallable[Any, Any] = connection.methods[call.method]
        return method.future(call.request, timeout=max(0.0, timeout), metadata=tuple(metadata))


def _map_in_threads(function: Callable[[S], T], items: Collection[S]) -> list[T]:
    """Call `function` on each of the items concurrently. There must be at least one."""
    with ThreadPoolExecutor(len(items)) as pool:
        return list(pool.map(function, items))
