"""
Calls to the endpoints of one cluster. A read goes to many endpoints at once, a change to one endpoint, once.

Where the cluster uses auth, a call carries a token. The token goes to the addresses that `Access.trusts`, and no other
address gets it. The password is sent as rarely as possible: each Authenticate is a raft entry and a slow hash.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from http.client import HTTPException
from threading import Lock
from typing import Any, NamedTuple, TypeVar

import grpc

from memberflow.etcd.connection import IDLE_TIMEOUT, Connection, get
from memberflow.etcd.diagnostics import DIAGNOSIS_DEADLINE, check_certificate, diagnose, needs_diagnosis
from memberflow.etcd.errors import from_rpc
from memberflow.etcd.stubs import rpc_pb2
from memberflow.membership.errors import InvalidConfiguration, MemberflowError
from memberflow.membership.etcd import Access
from memberflow.membership.etcd_errors import NO_ACCESS, EtcdError, Kind, has_kind

# A cluster has a handful of members. A list of thousands is a lie, and not worth that many connections.
MAX_URLS = 64
# Bytes of an answer to a read. A member takes some 200 in the list, and Temporal takes no result of megabytes.
MAX_RESPONSE_BYTES = 64 * 1024
# Seconds for an Authenticate, and for the check of a certificate before a stream, which itself lasts for hours.
AUTH_DEADLINE = 2.0
# Seconds. A younger token may not have reached every member through raft yet: it is tried again, and not replaced.
TOKEN_MIN_AGE = 2.0
TOKEN_SPREAD = (0.02, 0.1, 0.3)
# Seconds. An older token is replaced before a change, and where a member refuses it that is no known voter.
TOKEN_MAX_AGE = 60.0

_TOKEN_REFUSED = (Kind.InvalidAuthToken, Kind.UserEmpty)

S = TypeVar("S")
T = TypeVar("T")

Responses = dict[str, Any | MemberflowError]


@dataclass(frozen=True)
class Token:
    """The answer of an Authenticate."""

    #: Empty: the cluster uses no auth.
    message: str
    #: Seconds on the monotonic clock at which the token came.
    since: float

    @property
    def age(self) -> float:
        return time.monotonic() - self.since


class Page(NamedTuple):
    """A page that a member serves."""

    body: bytes = b""
    #: The time of the answer, by the member's own clock, as HTTP writes it.
    date: str = ""


class RpcClient:
    """Connections and the auth token of one cluster. Threads may share it."""

    def __init__(self, access: Access) -> None:
        self._access = access
        self._connections: dict[str, Connection] = {}
        self._renewing = Lock()
        #: None before the first Authenticate, and after a change was refused with it.
        self.token: Token | None = None

    def _reach(self, url: str, until: float) -> Connection | MemberflowError:
        """
        The connection to an endpoint, or the reason why it must not be called.

        After a pause it is a new one. Its certificate is checked before its first call.
        """
        now, connection = time.monotonic(), self._connections.get(url)
        if connection is None or now - connection.used >= IDLE_TIMEOUT:
            try:
                connection = Connection(url, self._access)
            except MemberflowError as error:
                return error
            recent = {other: c for other, c in self._connections.items() if now - c.used < IDLE_TIMEOUT}
            self._connections = {**recent, url: connection}
        connection.used = now
        if not connection.is_checked and (wrong := check_certificate(connection, self._access, until - now)):
            return wrong
        connection.is_checked = True
        return connection

    def _is_ready(self, url: str) -> bool:
        """Whether the endpoint can be called without another check."""
        known = self._connections.get(url)
        return known is not None and known.is_checked and time.monotonic() - known.used < IDLE_TIMEOUT

    def _connection(self, url: str, within: float) -> Connection:
        """As `_reach`, for a single call. Raises the error instead of returning it."""
        reached = self._reach(url, time.monotonic() + within)
        if isinstance(reached, MemberflowError):
            raise reached
        return reached

    # ---- reads ----

    def read(
        self, urls: Iterable[str], method: str, request: Any, deadline: float, voters: Collection[str] = ()
    ) -> Responses:
        """
        The answer of each endpoint to a read, or its error. All endpoints are asked at once.

        A missing or refused token is renewed, and the endpoints that refused it are asked again. `voters`: the URLs
        that may get the password for it.
        """
        until, used = time.monotonic() + deadline, self.token
        answers = self._ask_all(urls, method, request, until)
        if self._access.username is None:
            return answers
        if failure := self._renew_for(answers, used, voters):
            return answers | failure
        for pause in TOKEN_SPREAD:
            refused = [url for url, answer in answers.items() if has_kind(answer, *_TOKEN_REFUSED)]
            if not refused or not self.token or self.token.age > TOKEN_MIN_AGE or time.monotonic() + pause > until:
                break
            time.sleep(pause)
            answers |= self._ask_all(refused, method, request, until)
        return answers

    def _ask_all(self, urls: Iterable[str], method: str, request: Any, until: float) -> Responses:
        urls = list(urls)

        def ask(url: str) -> Any | MemberflowError:
            reached = self._reach(url, until)
            if isinstance(reached, MemberflowError):
                return reached
            return self._start(reached, method, request, until - time.monotonic())

        # A silent member holds up the check of its own certificate, and not the calls to the others.
        started = _at_once(ask, urls, threads=not all(map(self._is_ready, urls)))
        answers = {url: self._result(url, each) for url, each in zip(urls, started, strict=True)}
        strange, within = (
            [a for a in answers.values() if needs_diagnosis(a)],
            min(DIAGNOSIS_DEADLINE, until - time.monotonic()),
        )
        if within > 0:
            answers |= {e.endpoint: e for e in _at_once(lambda e: diagnose(e, self._access, within), strange)}
        return answers

    def _start(self, connection: Connection, method: str, request: Any, deadline: float) -> Any:
        # With `hasleader`, a member without a leader says so at once instead of hanging. Local answers need none.
        is_local = method == "Status" or not getattr(request, "linearizable", True)
        metadata = [] if is_local else [("hasleader", "true")]
        metadata += self._token_for(connection.url)
        return connection.calls[method].future(request, timeout=max(0.0, deadline), metadata=metadata)

    def _result(self, url: str, started: Any) -> Any | MemberflowError:
        if isinstance(started, MemberflowError):
            return started
        try:
            answer = started.result()
        except grpc.RpcError as error:
            named = from_rpc(error, url)
            wants_token = has_kind(named, *_TOKEN_REFUSED) and self._access.username is not None
            return _untrusted(url) if wants_token and not self._access.trusts(url) else named
        if answer.ByteSize() > MAX_RESPONSE_BYTES:
            told = f"the answer has {answer.ByteSize()} bytes, more than etcd ever sends"
            return EtcdError(Kind.Unrecognized, told, endpoint=url)
        return answer

    def page(self, url: str, path: str, within: float) -> Page:
        """The page at `path` of an endpoint, over plain HTTP and without a token. Empty where it cannot be read."""
        try:
            headers, body = get(url, path, self._connection(url, within).context, within)
            return Page(body, headers["Date"] or "")
        except (OSError, HTTPException, MemberflowError):
            return Page()

    # ---- changes and streams ----

    def send(self, url: str, method: str, request: Any, deadline: float) -> Any:
        """
        Sends a change, once and at once. Raises the named error of any failure.

        It never authenticates: the checks made before the change must not grow old. After a refused token the next
        read or `authenticate` asks for a new token.
        """
        used = self.token
        if used and used.message and not self._access.trusts(url):
            raise _untrusted(url)
        connection = self._connection(url, deadline)
        try:
            return self._start(connection, method, request, deadline).result()
        except grpc.RpcError as error:
            named = from_rpc(error, url)
            if has_kind(named, *_TOKEN_REFUSED) and self._access.username is not None:
                # The file has a user. Only its token was missing or old, and the next look gets one.
                self.token, named = None, EtcdError(Kind.InvalidAuthToken, named.message, named.code, url)
            raise named from error

    # ---- the token ----

    def authenticate(self, voters: Collection[str]) -> None:
        """Makes sure of a token at most GOOD_FOR seconds old, where auth is used. Raises the error of Authenticate."""
        token = self.token
        if self._access.username is None or (token and token.age < TOKEN_MAX_AGE):
            return
        if failure := self._renew(token, voters):
            raise failure

    def _token_for(self, url: str) -> list[tuple[str, str]]:
        token = self.token
        return [("token", token.message)] if token and token.message and self._access.trusts(url) else []

    def _renew_for(self, answers: Responses, used: Token | None, voters: Collection[str]) -> Responses:
        """
        Renews the token that a read `used`, if its answers ask for that. Returns errors that replace answers.

        A client without a token asks for one even when all members answered: etcd 3.5.0 to 3.5.27 let reads pass and
        refuse changes.
        """
        refused = [url for url, answer in answers.items() if has_kind(answer, *_TOKEN_REFUSED)]
        heard = [*refused, *(url for url, answer in answers.items() if not isinstance(answer, MemberflowError))]
        if used and not any(
            not used.message or used.age > (TOKEN_MIN_AGE if u in voters else TOKEN_MAX_AGE) for u in refused
        ):
            return {}
        places = sorted(voters, key=lambda url: url not in heard)
        failure = self._renew(used, places) if heard else None
        if failure is None:
            return {}
        lasts = has_kind(failure, *NO_ACCESS) or isinstance(failure, InvalidConfiguration)
        return dict.fromkeys(heard if lasts else refused, failure)

    def _renew(self, used: Token | None, urls: Iterable[str]) -> MemberflowError | None:
        """Authenticates at the first of these URLs that accepts it. Learners refuse it."""
        with self._renewing:
            if self.token is not used:
                return None  # another thread has done it
            failure: MemberflowError | None = None
            for url in filter(self._access.trusts, urls):
                try:
                    self.token = Token(self._ask_token(url), time.monotonic())
                except MemberflowError as error:
                    if has_kind(error, Kind.AuthFailed):
                        return error  # every member would say so
                    failure = error
                else:
                    return None
            return failure

    def _ask_token(self, url: str) -> str:
        assert self._access.password_file
        try:
            password = self._access.password_file.read_text("utf-8-sig").rstrip("\r\n")
        except (OSError, UnicodeDecodeError) as error:
            why = error.strerror if isinstance(error, OSError) else "not UTF-8"
            raise InvalidConfiguration(f"cannot read {self._access.password_file}: {why}") from None
        request = rpc_pb2.AuthenticateRequest(name=self._access.username, password=password)
        connection = self._connection(url, AUTH_DEADLINE)
        try:
            answer = connection.calls["Authenticate"](request, timeout=AUTH_DEADLINE, metadata=[("hasleader", "true")])
            return str(answer.token)
        except grpc.RpcError as error:
            named = from_rpc(error, url)
            if named.kind is Kind.AuthNotEnabled:
                return ""
            raise named from error


def _at_once(work: Callable[[S], T], subjects: Collection[S], *, threads: bool = True) -> list[T]:
    if not subjects or not threads:
        return list(map(work, subjects))
    with ThreadPoolExecutor(len(subjects)) as pool:
        return list(pool.map(work, subjects))


def _untrusted(url: str) -> EtcdError:
    told = "the member asks for a token, which goes to endpoints of the file and to TLS by the cluster's CA alone"
    return EtcdError(Kind.Untrusted, told, endpoint=url)
