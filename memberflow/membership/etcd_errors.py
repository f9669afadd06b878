"""
etcd's errors: a row for each, with its texts, whether the call may have been applied, and the next step.

An error decides how long to wait and which message a person gets. The next *act* is decided by looking.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from enum import Enum
from typing import Literal, TypeGuard

from memberflow.membership.errors import MemberflowError


@dataclass(frozen=True, eq=False)
class ErrorSpec:
    """All that is known of an error."""

    #: "no": the call certainly changed nothing. "maybe": it may have been applied, or may still be.
    applied: Literal["no", "maybe"]
    #: The whole texts with which servers from 3.4 to 3.7 send this error. Some texts are the beginning of others.
    texts: tuple[str, ...] = ()
    #: The status code of gRPC that alone means this error, whatever the text. Empty: none does.
    code: str = ""
    #: The next thing to do. Empty where waiting or looking again is enough.
    hint: str = ""


class Kind(Enum):
    """
    The errors by etcd's own names, those of `ErrGRPC…` in its `api/v3rpc/rpctypes/error.go` without that prefix.

    Errors without a text there are read from gRPC's codes, or found by memberflow itself.
    """

    # ---- certainly not applied ----

    #: The same peer URLs were added within the same second.
    MemberExist = ErrorSpec("no", ("etcdserver: member ID already exist",))
    PeerURLExist = ErrorSpec("no", ("etcdserver: Peer URLs already exists",))
    #: The cluster has as many learners as --max-learners permits.
    TooManyLearners = ErrorSpec("no", ("etcdserver: too many learner members in cluster",))
    MemberBadURLs = ErrorSpec(
        "no",
        ("etcdserver: given member URLs are invalid",),
        hint="a peer URL is scheme://host:port without a path, e.g. https://10.0.0.14:2380",
    )
    #: Removed IDs never come back.
    MemberNotFound = ErrorSpec("no", ("etcdserver: member not found",))
    #: The member is a voter already. Through the leader, this call changed nothing.
    MemberNotLearner = ErrorSpec("no", ("etcdserver: can only promote a learner member",))
    #: Its log is not in sync with the leader's. It may or may not be a learner.
    LearnerNotReady = ErrorSpec("no", ("etcdserver: can only promote a learner member which is in sync with leader",))
    MemberNotEnoughStarted = ErrorSpec("no", ("etcdserver: re-configuration failed due to not enough started members",))
    #: Fewer voters than etcd asks for have been connected to the leader for 5 seconds.
    Unhealthy = ErrorSpec(
        "no",
        ("etcdserver: unhealthy cluster",),
        hint="etcd refuses this for 5 s after any member (re)connected, and while a voter is down",
    )
    NotLeader = ErrorSpec("no", ("etcdserver: not leader",))
    BadLeaderTransferee = ErrorSpec("no", ("etcdserver: bad leader transferee",))
    #: All calls ask with `hasleader`, so nothing was proposed.
    NoLeader = ErrorSpec("no", ("etcdserver: no leader",))
    NotSupportedForLearner = ErrorSpec("no", ("etcdserver: rpc not supported for learner",))
    NotCapable = ErrorSpec("no", ("etcdserver: not capable",))
    #: The leader lagged behind its own log for a second, and didn't propose.
    TimeoutWaitAppliedIndex = ErrorSpec(
        "no", ("etcdserver: request timed out, waiting for the applied index took too long",)
    )
    ClusterIDMismatch = ErrorSpec("no", ("etcdserver: cluster ID mismatch",))
    RequestTooManyRequests = ErrorSpec("no", ("etcdserver: too many requests",))
    #: The member was stopping, and took no proposals any more.
    RaftStopped = ErrorSpec("no", ("raft: stopped",))
    #: Raft takes no proposals while leadership is being moved.
    ProposalDropped = ErrorSpec("no", ("raft proposal dropped",))
    Corrupt = ErrorSpec(
        "no",
        ("etcdserver: corrupt cluster",),
        hint="a CORRUPT alarm is active: find the corrupt member before changing the membership",
    )
    UserEmpty = ErrorSpec(
        "no",
        ("etcdserver: user name is empty", "auth: user name is empty"),
        hint="set username and password_file for this cluster in the clusters file",
    )
    #: The common name of the client certificate is not an etcd user.
    UserNotFound = ErrorSpec(
        "no",
        ("etcdserver: user name not found",),
        hint="add the user to etcd, or set username and password_file for this cluster in the clusters file",
    )
    AuthFailed = ErrorSpec(
        "no",
        ("etcdserver: authentication failed, invalid user ID or password",),
        hint="check username and password_file of this cluster in the clusters file",
    )
    AuthNotEnabled = ErrorSpec("no", ("etcdserver: authentication is not enabled",))
    #: It expired, or the member that kept it was restarted.
    InvalidAuthToken = ErrorSpec("no", ("etcdserver: invalid auth token", "auth: invalid auth token"))
    AuthOldRevision = ErrorSpec("no", ("etcdserver: revision of auth store is old",))
    PermissionDenied = ErrorSpec(
        "no",
        ("etcdserver: permission denied", "auth: permission denied"),
        hint="membership changes need a user with etcd's role root",
    )
    #: The address has no TLS and is not in the clusters file, so it gets no token.
    Untrusted = ErrorSpec("no")
    #: The server doesn't know the call.
    Unimplemented = ErrorSpec("no", code="UNIMPLEMENTED")
    #: No connection was made, so nothing was sent.
    Unreachable = ErrorSpec("no", hint="is the member up, and can the worker reach this address?")
    #: A server is there, and TLS keeps this client from it.
    Guarded = ErrorSpec("no", hint="the server wants a certificate that its CA has issued")

    # ---- perhaps applied ----

    DeadlineExceeded = ErrorSpec(
        "maybe", ("etcdserver: context deadline exceeded", "context deadline exceeded"), "DEADLINE_EXCEEDED"
    )
    Canceled = ErrorSpec("maybe", ("etcdserver: request canceled", "etcdserver: request cancelled"), "CANCELLED")
    #: The connection broke while the call was outstanding.
    ConnectionLost = ErrorSpec("maybe")
    #: A leader that just removed itself answers this, too.
    Stopped = ErrorSpec("maybe", ("etcdserver: server stopped",))
    Timeout = ErrorSpec("maybe", ("etcdserver: request timed out",))
    TimeoutDueToLeaderFail = ErrorSpec(
        "maybe", ("etcdserver: request timed out, possibly due to previous leader failure",)
    )
    TimeoutDueToConnectionLost = ErrorSpec("maybe", ("etcdserver: request timed out, possibly due to connection lost",))
    #: The leader may have moved all the same.
    TimeoutLeaderTransfer = ErrorSpec("maybe", ("etcdserver: request timed out, leader transfer took too long",))
    #: A read met an election.
    LeaderChanged = ErrorSpec("maybe", ("etcdserver: leader changed",))
    #: A text that is not in this table. Code and text are kept.
    Unrecognized = ErrorSpec("maybe", hint="the log of the member may say more")


#: Etcd refuses the worker's user. Waiting does not help.
NO_ACCESS = (Kind.UserEmpty, Kind.UserNotFound, Kind.AuthFailed, Kind.PermissionDenied)


class EtcdError(MemberflowError):
    """A call to etcd failed."""

    def __init__(self, kind: Kind, text: str, code: str = "", endpoint: str = "") -> None:
        super().__init__(text)
        self.kind = kind
        self.hint = kind.value.hint
        #: The text and gRPC's code, as they came.
        self.message = text
        self.code = code
        self.endpoint = endpoint

    @property
    def name(self) -> str:
        return self.kind.name

    @property
    def applied(self) -> Literal["no", "maybe"]:
        return self.kind.value.applied

    def __str__(self) -> str:
        told = (
            f"{self.endpoint}: {simplify_grpc_message(self.message)}"
            if self.endpoint
            else simplify_grpc_message(self.message)
        )
        return f"{told} ({self.code})" if self.kind is Kind.Unrecognized and self.code else told


def has_kind(error: object, *kinds: Kind) -> TypeGuard[EtcdError]:
    """Whether this is one of these errors of etcd."""
    return isinstance(error, EtcdError) and error.kind in kinds


# ---- plain words for gRPC's texts ----


# gRPC's texts around the words of the system, and plain words for some of them.
_AROUND = re.compile(
    r"^failed to connect to all addresses; last error: \w+: \S+: (?:Failed to connect to remote host: )?"
)
_UNRESOLVED = re.compile(r"^errors resolving (\S+):\d+: ")
_OTHER_TOKENS = "invalid auth token: all members need the same --auth-token, and the same keys"
_PLAIN = {
    "Connection refused": "connection refused",
    "Deadline Exceeded": "no answer in time",
    "connection attempt timed out before receiving SETTINGS frame": "the connection was accepted, and nothing came",
    "etcdserver: invalid auth token": _OTHER_TOKENS,
    "auth: invalid auth token": _OTHER_TOKENS,
    "Received http2 header with status: 404": "it is not an etcd member (HTTP 404)",
}


def simplify_grpc_message(text: str) -> str:
    """The cause in gRPC's text for a call that failed, without addresses that are already in the error."""
    if unresolved := _UNRESOLVED.match(text):
        return f"the name {unresolved[1]} cannot be resolved"
    cause = _AROUND.sub("", text)
    return _PLAIN.get(cause, cause)
