"""One table from gRPC's code and text to named errors."""

from __future__ import annotations

import inspect
import re
from pathlib import Path

import grpc
import pytest

from memberflow.etcd.errors import classify_error
from memberflow.membership import errors
from memberflow.membership.etcd_errors import Kind

ROWS = [
    line.split("\t")
    for line in (Path(__file__).with_name("rpctypes.tsv")).read_text().splitlines()
    if not line.startswith("#")
]
# What concerns keys, leases, watches, users, roles and downgrades: no call of ours can get it.
NOT_OURS = (
    "Key",
    "Value",
    "Lease",
    "TooManyOps",
    "Sort",
    "Compacted",
    "FutureRev",
    "NoSpace",
    "Watch",
    "RequestTooLarge",
    "Root",
    "UserAlreadyExist",
    "Role",
    "PermissionNot",
    "InvalidAuthMgmt",
    "Downgrade",
    "ClusterVersionUnavailable",
    "InvalidClientAPIVersion",
)
OURS = [(n.removeprefix("ErrGRPC"), text) for n, _, text in ROWS if not any(word in n for word in NOT_OURS)]


@pytest.mark.parametrize(("name", "text"), OURS)
def test_every_membership_error_of_etcd_is_known(name, text):
    """By its own name, so that a failure in the UI can be found in etcd's source."""
    assert classify_error(grpc.StatusCode.UNKNOWN, text, "e").kind is Kind[name]


def test_each_text_means_one_error():
    """Some texts are the beginning of others, so nothing may be read from a beginning."""
    texts = [text for kind in Kind for text in kind.value.texts]
    assert len(texts) == len(set(texts)) > 30
    for text in texts:
        other = classify_error(grpc.StatusCode.UNKNOWN, text + " or so", "e")
        assert other.kind is Kind.Unrecognized


def test_not_in_sync_is_not_mistaken_for_not_a_learner():
    """The shorter text is a prefix of the longer one, and both carry the same code."""
    code = grpc.StatusCode.FAILED_PRECONDITION
    short = "etcdserver: can only promote a learner member"
    assert classify_error(code, short, "e").kind is Kind.MemberNotLearner
    assert classify_error(code, f"{short} which is in sync with leader", "e").kind is Kind.LearnerNotReady


def test_an_unknown_text_keeps_code_and_text():
    """And counts as perhaps applied."""
    error = classify_error(grpc.StatusCode.DATA_LOSS, "etcdserver: something new", "http://a:1")
    assert (error.kind, error.code, error.message) == (Kind.Unrecognized, "DATA_LOSS", "etcdserver: something new")
    assert error.applied == "maybe"
    assert str(error) == "http://a:1: etcdserver: something new (DATA_LOSS)"


@pytest.mark.parametrize(
    ("code", "text", "expected"),
    [
        ("UNAVAILABLE", "failed to connect to all addresses; last error: refused", Kind.Unreachable),
        ("UNAVAILABLE", "Stream removed (Socket closed)", Kind.ConnectionLost),
        ("UNAVAILABLE", "recvmsg:Connection reset by peer", Kind.ConnectionLost),
        ("UNAVAILABLE", "etcdserver: brand new", Kind.Unrecognized),
        ("DEADLINE_EXCEEDED", "Deadline Exceeded", Kind.DeadlineExceeded),
        ("CANCELLED", "Locally cancelled", Kind.Canceled),
        ("UNIMPLEMENTED", "unknown method X", Kind.Unimplemented),
        (
            "UNKNOWN",
            "etcdserver: re-configuration failed due to not enough started members",
            Kind.MemberNotEnoughStarted,
        ),
        ("UNAVAILABLE", "etcdserver: rpc not supported for learner", Kind.NotSupportedForLearner),
    ],
)
def test_only_code_and_text_together_tell(code, text, expected):
    """The same code carries final and passing conditions."""
    assert classify_error(grpc.StatusCode[code], text, "e").kind is expected


def test_every_error_stands_in_the_drawn_tree():
    """The module's docstring draws its classes."""
    drawn = set(re.findall(r"\w+", errors.__doc__))
    own = {name for name, kind in inspect.getmembers(errors, inspect.isclass) if kind.__module__ == errors.__name__}
    assert own <= drawn
    assert own
