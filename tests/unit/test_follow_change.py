"""Tests for comparing, following and reading changes that need no Temporal server."""

from __future__ import annotations

import pytest
from temporalio.api.workflow.v1 import WorkflowExecutionInfo
from temporalio.service import RPCError, RPCStatusCode

from memberflow.cli.member_env import MemberEnvWriter
from memberflow.client.errors import FAILED, UNAVAILABLE, USAGE, CommandError
from memberflow.client.follow import describe_interruption, describe_outage, poll_interval
from memberflow.client.outcomes import parse_response
from memberflow.client.runs import Run
from memberflow.client.start import make_request, request_differences
from memberflow.payloads.outcomes import Outcome
from memberflow.payloads.requests import JoinRequest, RemoveRequest, ReplaceRequest

JOIN = {"cluster": "prod", "name": "n", "peer_urls": ["http://a:2380", "http://b:2380"], "requested_by": "alice"}


def join(**overrides):
    return make_request(JoinRequest, **{**JOIN, **overrides})


# ---- Comparing requests ----


def test_requester_and_peer_url_order_are_ignored_in_comparison():
    other = {**JOIN, "requested_by": "bob", "peer_urls": JOIN["peer_urls"][::-1]}
    assert request_differences(join(), other) == []


@pytest.mark.parametrize("ignore_missing", [True, False])
def test_ignore_missing_is_ignored_in_comparison(ignore_missing):
    """The Ansible module adds `--ignore-missing` as soon as the new member is a voter."""
    first = make_request(ReplaceRequest, **JOIN, old="etcd-3", ignore_missing=ignore_missing)
    repeated = make_request(ReplaceRequest, **JOIN, old="etcd-3", ignore_missing=not ignore_missing)
    assert request_differences(repeated, first.model_dump(mode="json")) == []


@pytest.mark.parametrize(
    ("running", "expected"),
    [
        ({"peer_urls": ["http://c:2380"]}, "peer_urls: http://c:2380 (yours: http://a:2380 http://b:2380)"),
        ({"from_the_future": True}, "from_the_future: on"),
        ({"name": 7}, "its request cannot be read"),
    ],
)
def test_only_differing_fields_are_reported(running, expected):
    assert request_differences(join(), {**JOIN, **running}) == [expected]


def test_differing_flag_is_reported_as_on_or_off():
    request = make_request(RemoveRequest, cluster="prod", member="n", force=True)
    assert request_differences(request, {"cluster": "prod", "member": "n"}) == ["force: off (yours: on)"]


# ---- Payloads from newer versions ----


def test_invalid_outcome_is_reported_as_command_error():
    """It must not crash the client, and its value is shown."""
    with pytest.raises(CommandError) as caught:
        parse_response(Outcome, {"cluster": "prod", "outcome": "moved"})
    assert caught.value.exit_code == FAILED
    assert "moved" in caught.value.message


@pytest.mark.parametrize(("number", "expected"), [(1, "running"), (8, "paused"), (99, "status 99")])
def test_unknown_workflow_status_counts_as_open(number, expected):
    run = Run(WorkflowExecutionInfo(status=number))
    assert run.status == expected
    assert run.is_open is True


# ---- Following ----


def test_long_wait_is_polled_at_most_once_per_two_seconds():
    """The limit is on requests, however many each poll takes. Polling is faster at first, for interactive use."""
    for requests in (1, 2, 7):
        assert requests / poll_interval(300, requests) <= 0.5
    assert poll_interval(1, 2) < 0.5


def test_following_gives_up_after_long_temporal_outage():
    """A short outage is not reported, a longer one is, and following stops after a minute."""
    outage = RPCError("no route", RPCStatusCode.UNAVAILABLE, b"")
    assert describe_interruption(outage, 1) == ""
    assert describe_interruption(outage, 10) == f"{describe_outage(outage)} (retrying)"
    with pytest.raises(CommandError) as caught:
        describe_interruption(outage, 61)
    assert caught.value.exit_code == UNAVAILABLE


def test_unwritable_env_file_is_rejected_up_front(tmp_path):
    """It would be too late once the learner has been added."""
    with pytest.raises(CommandError) as caught:
        MemberEnvWriter({"a": tmp_path / "none" / "a.env"})
    assert caught.value.exit_code == USAGE
    assert "no such directory" in caught.value.message
