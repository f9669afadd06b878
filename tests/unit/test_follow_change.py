"""How changes are compared, followed and read, without a server."""

from __future__ import annotations

import pytest
from temporalio.api.workflow.v1 import WorkflowExecutionInfo
from temporalio.service import RPCError, RPCStatusCode

from memberflow.cli.member_env import MemberEnvWriter
from memberflow.client.change_status import _MEMBER_ENV_ADAPTER, _VIEW_ADAPTER
from memberflow.client.errors import FAILED, UNAVAILABLE, USAGE, CommandError
from memberflow.client.follow import describe_interruption, poll_interval
from memberflow.client.outcomes import parse_outcome
from memberflow.client.runs import Run
from memberflow.client.start import make_request, request_differences
from memberflow.messages.outcomes import Outcome
from memberflow.messages.requests import JoinRequest, RemoveRequest, ReplaceRequest

JOIN = {"cluster": "prod", "name": "n", "peer_urls": ["http://a:2380", "http://b:2380"], "requested_by": "alice"}


def join(**more):
    return make_request(JoinRequest, **{**JOIN, **more})


# ---- the same request? ----


def test_the_same_request_by_another_caller_is_no_other_request():
    """Who asks, and the order of the peer URLs, make no difference."""
    other = {**JOIN, "requested_by": "bob", "peer_urls": JOIN["peer_urls"][::-1]}
    assert request_differences(join(), other) == []


@pytest.mark.parametrize("given", [True, False])
def test_a_missing_member_is_no_difference_once_the_change_runs(given):
    """Ansible asks for `--ignore-missing` as soon as the new member votes."""
    first = make_request(ReplaceRequest, **JOIN, old="etcd-3", ignore_missing=given)
    again = make_request(ReplaceRequest, **JOIN, old="etcd-3", ignore_missing=not given)
    assert request_differences(again, first.model_dump(mode="json")) == []


@pytest.mark.parametrize(
    ("running", "told"),
    [
        ({"peer_urls": ["http://c:2380"]}, "peer_urls: http://c:2380 (yours: http://a:2380 http://b:2380)"),
        ({"from_the_future": True}, "from_the_future: on"),
        ({"name": 7}, "its request cannot be read"),
    ],
)
def test_a_different_request_is_named_by_its_difference(running, told):
    """The equal fields would say nothing."""
    assert request_differences(join(), {**JOIN, **running}) == [told]


def test_a_flag_is_named_by_its_state():
    """`--force` on a removal that was started without."""
    asked = make_request(RemoveRequest, cluster="prod", member="n", force=True)
    assert request_differences(asked, {"cluster": "prod", "member": "n"}) == ["force: off (yours: on)"]


# ---- what newer versions send ----


def test_one_field_more_is_left_out():
    """A newer worker's outcome, view and handover are read by this version."""
    known = {"cluster": "prod", "member": "n", "outcome": "promoted", "workflow_id": "w", "run_id": "r"}
    assert Outcome.model_validate({**known, "mood": "fine"}).outcome == "promoted"
    assert _VIEW_ADAPTER.validate_python({"what": "w", "stage": "sync", "mood": "fine"}).stage == "sync"
    values = {"name": "n", "initial_cluster": "n=http://a:1", "initial_advertise_peer_urls": "http://a:1"}
    assert _MEMBER_ENV_ADAPTER.validate_python({**values, "mood": "fine"}).name == "n"


def test_an_outcome_that_cannot_be_read_is_told_in_words():
    """A kind of a newer version is no crash of this one, and nothing of it is lost."""
    with pytest.raises(CommandError) as unread:
        parse_outcome({"cluster": "prod", "member": "n", "outcome": "moved", "workflow_id": "w", "run_id": "r"})
    assert (unread.value.code, "moved" in unread.value.message) == (FAILED, True)


@pytest.mark.parametrize(("number", "called"), [(1, "running"), (8, "paused"), (99, "status 99")])
def test_a_status_of_a_newer_server_is_an_open_change(number, called):
    """It is shown as Temporal calls it. Everything that is not closed is open."""
    run = Run(WorkflowExecutionInfo(status=number))
    assert (run.status, run.is_open) == (called, True)


# ---- following ----


def test_following_a_waiting_change_costs_at_most_a_call_in_two_seconds():
    """After the first minutes, however many calls a look takes. At first a person sees everything at once."""
    assert [calls / poll_interval(300, calls) <= 0.5 for calls in (1, 2, 7)] == [True] * 3
    assert poll_interval(1, 2) < 0.5


def test_a_server_that_is_away_is_given_up_in_the_end():
    """A short silence is not mentioned, a longer one is, and after a minute following ends."""
    away = RPCError("no route", RPCStatusCode.UNAVAILABLE, b"")
    assert describe_interruption(away, 1) == ""
    assert "out of reach" in describe_interruption(away, 10)
    with pytest.raises(CommandError) as given_up:
        describe_interruption(away, 61)
    assert given_up.value.code == UNAVAILABLE


def test_a_file_that_cannot_be_written_is_named_before_anything_starts(tmp_path):
    """After the add it would be too late."""
    with pytest.raises(CommandError) as refused:
        MemberEnvWriter({"a": tmp_path / "none" / "a.env"})
    assert (refused.value.code, "no such directory" in refused.value.message) == (USAGE, True)
