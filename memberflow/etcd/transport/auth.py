"""
Decides when to log in to a cluster, and which URLs receive the password and the auth token.

Both go only to URLs that `ConnectionConfig.trusts` accepts. The password is sent as rarely as possible, because each
Authenticate costs a raft entry and a slow hash.
"""

from __future__ import annotations

import re
import time
from collections.abc import Collection
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from threading import Lock
from typing import Any, NamedTuple, TypeGuard

import grpc

from memberflow.etcd.parsing import hex_id
from memberflow.etcd.stubs import rpc_pb2
from memberflow.etcd.transport.connection import REQUIRE_LEADER
from memberflow.etcd.transport.connection_pool import ConnectionPool
from memberflow.etcd.transport.errors import Responses, from_rpc
from memberflow.membership.etcd import ConnectionConfig
from memberflow.membership.reasons.errors import InvalidConfiguration, MemberflowError
from memberflow.membership.reasons.etcd_errors import AUTH_ERRORS, EtcdError, Kind, has_kind, is_permanent
from memberflow.membership.rules.identity import wrong_cluster_error

# The timeout in seconds for an Authenticate request, and for the certificate check before it.
AUTH_TIMEOUT = 2.0
# A token younger than this many seconds may not have been replicated to every member yet, so a rejection does not
# cause its renewal.
TOKEN_MIN_AGE = 2.0
# A token older than this many seconds is renewed before a mutation. It is also how long the client waits before it
# tries another token on a member that has rejected a new one.
TOKEN_MAX_AGE = 60.0

# gRPC refuses to send anything else, so no member would ever reject such a token and cause its renewal.
_WELL_FORMED_TOKEN = re.compile(r"[ -~]{1,8192}")
# Before 3.5.5, a member that has joined by snapshot stores no tokens until it is restarted (etcd#13205).
_ALWAYS_REJECTED_MESSAGE = (
    "invalid auth token (restart this member if it runs etcd 3.5.4 or older; "
    "otherwise, check that all members use the same --auth-token setting and keys)"
)


@dataclass(frozen=True)
class Token:
    """The result of an Authenticate request."""

    #: None if the cluster has auth disabled.
    value: str | None
    #: The monotonic time at which the token was received.
    received_at: float
    #: The ID of the cluster that issued it, or 0 if the response did not say.
    cluster_id: int = 0

    @property
    def age(self) -> float:
        """Seconds since the token was received."""
        return time.monotonic() - self.received_at


class Issuers(NamedTuple):
    """Where a token may be requested."""

    #: The presumed voter URLs, most reliable first.
    urls: Collection[str] = ()
    #: Those of them that were voters in the last status check. Any other may belong to another cluster by now.
    known_voters: Collection[str] = ()
    #: The cluster's ID, or 0 if it is not known yet.
    cluster_id: int = 0


class _Outcome(Enum):
    """How a login has ended."""

    #: A voter has issued a token.
    TOKEN_ISSUED = auto()
    #: A voter has responded that auth is disabled.
    AUTH_DISABLED = auto()
    #: The password was rejected, and must not be tried anywhere else.
    PASSWORD_REJECTED = auto()
    #: Every URL has failed.
    FAILED = auto()
    #: Nothing was sent, because no URL may receive the password.
    NO_TRUSTED_URL = auto()
    #: Nothing was sent, because another thread has already replaced the token.
    SUPERSEDED = auto()


@dataclass(frozen=True)
class _Login:
    """The result of a search for a token."""

    outcome: _Outcome
    #: The error of each URL that failed, in the order in which they were tried. After PASSWORD_REJECTED, only that one.
    errors: dict[str, MemberflowError]

    @property
    def failure(self) -> MemberflowError | None:
        """The error to report, or None if the login did not fail."""
        if self.outcome in (_Outcome.PASSWORD_REJECTED, _Outcome.FAILED):
            return next(iter(self.errors.values()))
        return None


class Authenticator:
    """The auth token of one cluster. Thread-safe: only one thread logs in at a time, and the others use its token."""

    def __init__(self, config: ConnectionConfig, connections: ConnectionPool) -> None:
        self._config = config
        self._connections = connections
        self._login_lock = Lock()
        #: The URL and method of each read that has been rejected even with a new token, and has kept being rejected.
        self._always_rejected: set[tuple[str, str]] = set()
        #: None before the first login, and after the token may have caused a mutation or a status check to fail.
        self.token: Token | None = None

    @property
    def has_user(self) -> bool:
        """Whether the clusters file names a user to log in as."""
        return self._config.username is not None

    @property
    def is_enabled(self) -> bool:
        """Whether the cluster is known to have auth enabled, because it has issued the current token."""
        return _has_value(self.token)

    # ---- Sending the token ----

    def metadata(self, url: str, token: Token | None) -> list[tuple[str, str]]:
        """Return the gRPC metadata with which a request to `url` carries the token. Empty if it must not."""
        if token and token.value and self._config.trusts(url):
            return [("token", token.value)]
        return []

    def withholds_token(self, url: str) -> bool:
        """Return whether the cluster has auth enabled, and this URL must not receive the token."""
        return self.is_enabled and not self._config.trusts(url)

    # ---- Interpreting a rejection ----

    def explain_read_error(self, error: EtcdError, used_token: Token | None) -> EtcdError:
        """Return the error to report for a read. If a token would have helped, it says so."""
        if not self.has_user:
            return error
        is_about_credentials = has_kind(error, Kind.InvalidAuthToken, *AUTH_ERRORS)
        if is_about_credentials and not self._config.trusts(error.endpoint):
            return untrusted_url_error(error.endpoint)
        if _rejects_certificate_user(error, used_token):
            return EtcdError(Kind.UserEmpty, error.message, error.code, error.endpoint)
        return error

    def handle_mutation_error(self, error: EtcdError, used_token: Token | None) -> EtcdError:
        """
        Return the error to report for a mutation.

        If the token was merely missing or stale, this discards it, so that the next status check logs in. The error is
        then InvalidAuthToken, which is not permanent.
        """
        needs_login = asks_for_token(error) or _rejects_certificate_user(error, used_token)
        if not self.has_user or not needs_login:
            return error
        self.token = None
        return EtcdError(Kind.InvalidAuthToken, error.message, error.code, error.endpoint)

    def is_worth_retrying(self, used_token: Token | None) -> bool:
        """Return whether a member that has rejected `used_token` may accept the current token in a moment."""
        token = self.token
        if token is None:
            return False
        return token is not used_token or token.age <= TOKEN_MIN_AGE

    def track_rejections(self, responses: Responses, method: str, used_token: Token | None) -> Responses:
        """
        Remember which endpoints reject even a new token, so that they do not cause a login on every read.

        Return a more helpful error for each of them that calls the token invalid.
        """
        has_new_token = self.token is not used_token
        errors: Responses = {}
        for url, response in responses.items():
            if not asks_for_token(response):
                self._always_rejected.discard((url, method))
            elif has_new_token or (url, method) in self._always_rejected:
                self._always_rejected.add((url, method))
                if response.kind is Kind.InvalidAuthToken:
                    errors[url] = EtcdError(response.kind, _ALWAYS_REJECTED_MESSAGE, response.code, url)
        return errors

    # ---- Logging in ----

    def ensure_recent_token(self, issuers: Issuers) -> None:
        """
        Log in, unless no user is configured or the token is less than TOKEN_MAX_AGE seconds old.

        Raises AuthFailed if the password is rejected for good, and otherwise the first error if every URL fails.
        """
        token = self.token
        is_recent = token is not None and token.age < TOKEN_MAX_AGE
        if not self.has_user or is_recent:
            return
        if failure := self._log_in(token, issuers).failure:
            raise failure

    def renew_if_needed(
        self, responses: Responses, method: str, used_token: Token | None, issuers: Issuers
    ) -> Responses:
        """Log in if the responses to a read call for it. Return the errors that replace some of those responses."""
        if not self._needs_login(responses, method, used_token):
            return {}
        urls = _login_order(issuers, responses)
        login = self._log_in(used_token, issuers._replace(urls=urls))
        return _errors_after_login(login, responses)

    def _needs_login(self, responses: Responses, method: str, used_token: Token | None) -> bool:
        """
        Return whether the responses to a read call for a new token.

        A client without a token requests one even if no member has asked for it, because etcd 3.5.0 to 3.5.27 allow
        unauthenticated reads but reject unauthenticated mutations.

        One rejection is routine: a member keeps etcd's default (simple) tokens only in memory, so it knows none that
        were issued before its restart or its snapshot (verified on 3.6 and 3.7). A member that rejects the new token
        too is misconfigured, and causes at most one login per TOKEN_MAX_AGE.
        """
        if used_token is None:
            return any(map(_has_responded, responses.values()))
        rejecting = [url for url, response in responses.items() if asks_for_token(response)]
        if not rejecting:
            return False
        if not used_token.value:
            return True  # auth has been enabled since
        is_routine = any((url, method) not in self._always_rejected for url in rejecting)
        return used_token.age > (TOKEN_MIN_AGE if is_routine else TOKEN_MAX_AGE)

    def _log_in(self, used_token: Token | None, issuers: Issuers) -> _Login:
        """
        Replace `used_token` with one from the first URL that issues a token of this cluster. Learners issue none.

        Until the cluster's ID is known, the cluster is the one that issued `used_token`.
        """
        cluster_id = issuers.cluster_id or (used_token.cluster_id if used_token else 0)
        with self._login_lock:
            if self.token is not used_token:
                return _Login(_Outcome.SUPERSEDED, {})
            errors: dict[str, MemberflowError] = {}
            for url in filter(self._config.trusts, issuers.urls):
                try:
                    token = self._request_token(url, cluster_id)
                except MemberflowError as error:
                    # An outdated endpoint may belong to another cluster, with another password. Without the ID, the
                    # next token could be that cluster's instead, and a change would go there.
                    may_try_others = cluster_id != 0 and url not in issuers.known_voters
                    if has_kind(error, Kind.AuthFailed) and not may_try_others:
                        return _Login(_Outcome.PASSWORD_REJECTED, {url: error})
                    errors[url] = error
                    continue
                self.token = token
                return _Login(_Outcome.TOKEN_ISSUED if token.value else _Outcome.AUTH_DISABLED, errors)
            return _Login(_Outcome.FAILED if errors else _Outcome.NO_TRUSTED_URL, errors)

    def _request_token(self, url: str, cluster_id: int) -> Token:
        """Send Authenticate to one endpoint. Raises WrongCluster if it is not in the cluster, unless that ID is 0."""
        assert self._config.password_file
        password = _read_password(self._config.password_file)
        request = rpc_pb2.AuthenticateRequest(name=self._config.username, password=password)
        connection = self._connections.get(url, AUTH_TIMEOUT)
        try:
            response = connection.methods["Authenticate"](request, timeout=AUTH_TIMEOUT, metadata=[REQUIRE_LEADER])
        except grpc.RpcError as error:
            etcd_error = from_rpc(error, url)
            if etcd_error.kind is Kind.AuthNotEnabled:
                return Token(None, time.monotonic())
            raise etcd_error from error
        issuer_id = response.header.cluster_id
        if cluster_id and issuer_id not in (0, cluster_id):
            raise wrong_cluster_error({url: hex_id(issuer_id)}, hex_id(cluster_id))
        if not _WELL_FORMED_TOKEN.fullmatch(response.token):
            raise EtcdError(Kind.Unrecognized, "the member has issued a malformed auth token", endpoint=url)
        return Token(response.token, time.monotonic(), issuer_id)


def asks_for_token(result: object) -> TypeGuard[EtcdError]:
    """Return whether `result` is the error of a member that has found the token missing or invalid."""
    return has_kind(result, Kind.UserEmpty, Kind.InvalidAuthToken)


def untrusted_url_error(url: str) -> EtcdError:
    """Return the error for a URL that needs the token, but must not receive it."""
    message = (
        "the member requires an auth token, which is not sent to this URL; "
        "add the URL to `endpoints`, or its host to `allow.peer_urls`"
    )
    return EtcdError(Kind.Untrusted, message, endpoint=url)


def _login_order(issuers: Issuers, responses: Responses) -> list[str]:
    """Return the URLs in the order in which they receive the password, given the responses to the read before it."""
    responsive = {url for url, response in responses.items() if _has_responded(response)}
    asking = {url for url, response in responses.items() if asks_for_token(response)}
    voters = [url for url in issuers.urls if url in issuers.known_voters]
    endpoints = [url for url in issuers.urls if url not in issuers.known_voters]

    responsive_voters = [url for url in voters if url in responsive]
    other_voters = [url for url in voters if url not in responsive]
    asking_endpoints = [url for url in endpoints if url in asking]
    # An endpoint that responds without asking for a token may be in another cluster, which has auth disabled.
    responsive_endpoints = [url for url in endpoints if url in responsive and url not in asking]
    other_endpoints = [url for url in endpoints if url not in responsive]
    urls = [*responsive_voters, *other_voters, *asking_endpoints, *responsive_endpoints, *other_endpoints]

    # A URL that the read could not reach would only add another timeout.
    reachable = [url for url in urls if not has_kind(responses.get(url), Kind.Unreachable)]
    # A known voter may have come back as another cluster. If that has auth disabled, it would end the search.
    return [url for url in reachable or urls if not _is_from_other_cluster(responses.get(url), issuers.cluster_id)]


def _is_from_other_cluster(result: Any, cluster_id: int) -> bool:
    """Return whether `result` is a response with another cluster ID. False if either ID is 0, which means unknown."""
    if not cluster_id or result is None or isinstance(result, MemberflowError):
        return False
    return result.header.cluster_id not in (0, cluster_id)


def _errors_after_login(login: _Login, responses: Responses) -> Responses:
    """Return the errors of a login that replace responses to the read before it."""
    if login.outcome is _Outcome.AUTH_DISABLED:
        # That may have been another cluster, so a rejected password must still be reported.
        rejections = {url: error for url, error in login.errors.items() if has_kind(error, Kind.AuthFailed)}
        return {url: error for url, error in rejections.items() if asks_for_token(responses.get(url))}
    if login.failure is None:
        return {}
    errors: Responses = {}
    for url, response in responses.items():
        error = login.errors.get(url, login.failure)
        # A read that succeeded without a token stands, unless the error means that no mutation could succeed.
        if asks_for_token(response) or (_has_responded(response) and is_permanent(error)):
            errors[url] = error
    return errors


def _has_responded(result: object) -> bool:
    """Return whether a member has served a read, or would have with a valid token."""
    return asks_for_token(result) or not isinstance(result, MemberflowError)


def _has_value(token: Token | None) -> bool:
    return token is not None and bool(token.value)


def _rejects_certificate_user(error: EtcdError, used_token: Token | None) -> bool:
    """
    Return whether an error is about the client certificate's user, rather than the one in the clusters file.

    Without a token, etcd takes the user from the certificate's common name (`AuthInfoFromCtx` in
    server/etcdserver/v3_server.go). etcd 3.5.28 to 3.5.31 and 3.6.0 to 3.6.11 serve even `Status` only to root.
    """
    return has_kind(error, Kind.UserNotFound, Kind.PermissionDenied) and not _has_value(used_token)


def _read_password(path: Path) -> str:
    """Return the password in a file, without a BOM or a line ending. Raises InvalidConfiguration."""
    try:
        return path.read_text("utf-8-sig").rstrip("\r\n")
    except OSError as error:
        raise InvalidConfiguration(f"cannot read {path}: {error.strerror}") from None
    except UnicodeDecodeError:
        raise InvalidConfiguration(f"cannot read {path}: not UTF-8") from None
