"""The rules of a retirement, and when `memberflow retire` lets a machine be terminated."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from pydantic import ValidationError
from status_builders import cluster, context, member_status, preflight_checks
from temporalio.service import RPCError, RPCStatusCode

from activities.authorization import Authorizer, UntrustedCaller
from memberflow.client import retire
from memberflow.membership.config.policy import Policy
from memberflow.membership.model.status import Alarm, State
from memberflow.membership.model.verdicts import Ready
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.failures import Failure
from memberflow.membership.rules.identity import refuse_changed_id
from memberflow.membership.rules.old_member import EarlierRuns, check_old_member
from memberflow.membership.rules.refusals import refuse_without_good_majority
from memberflow.membership.steps import REMOVE
from memberflow.payloads.inspection import Probe
from memberflow.payloads.outcomes import Outcome
from memberflow.payloads.requests import RemoveRequest
from support.policies import LOOSE_POLICY

REQUEST = RemoveRequest(cluster="prod", member="etcd-3", retiring=True, ignore_missing=True)
THIRD_VOTER = {
    State.DOWN: cluster(down=("3",)),
    State.STALLED: cluster(stalled=("3",)),
    State.CUT_OFF: cluster(
        statuses={**cluster().statuses, "3": member_status("3", leader="")},
        silent=("3",),
        disconnected=(("1", "3"), ("3", "1"), ("2", "3"), ("3", "2")),
    ),
    State.DIVERGED: cluster(revisions={"1": 9, "2": 9, "3": 5}).with_conflicts([("3", "1"), ("3", "2")]),
}
GONE = cluster(2)


@pytest.mark.parametrize("state", THIRD_VOTER)
def test_failed_voter_goes_below_min_voters_only_if_it_is_retired(state):
    status = THIRD_VOTER[state]
    assert status.state(status.member("3")) is state
    assert REMOVE.evaluate(status, context("3")).code == Failure.TOO_FEW_VOTERS
    assert REMOVE.evaluate(status, context("3", retiring=True, requested_min_voters=5)) == Ready()


@pytest.mark.parametrize(
    ("status", "policy", "requested", "code"),
    [
        (cluster(), Policy(), 1, Failure.TOO_FEW_VOTERS),
        (cluster(down=("3",), unknown_voters=("3",)), Policy(), 0, Failure.TOO_FEW_VOTERS),
        (cluster(5), Policy(), 5, Failure.TOO_FEW_VOTERS),
        (cluster(5, down=("5",)), LOOSE_POLICY, 3, Failure.QUORUM_AT_RISK),
        (cluster(down=("3",), stalled=("2",)), Policy(), 0, Failure.QUORUM_AT_RISK),
    ],
)
def test_every_other_rule_applies(status, policy, requested, code):
    assert REMOVE.evaluate(status, context("3", policy, retiring=True, requested_min_voters=requested)).code == code


def test_voter_that_no_peer_can_dial_is_retired_because_etcd_rejects_its_successor():
    status = cluster(disconnected=(("1", "3"), ("2", "3")))
    assert REMOVE.evaluate(status, context("3")).code == Failure.TOO_FEW_VOTERS
    assert REMOVE.evaluate(status, context("3", retiring=True)) == Ready()
    assert REMOVE.evaluate(status, context("2", retiring=True)).code == Failure.TOO_FEW_VOTERS


@pytest.mark.parametrize(("voters", "undialable"), [(3, "1"), (5, "5")], ids=["the leader", "one of five"])
def test_voter_that_no_peer_can_dial_waits_for_a_successor_that_etcd_accepts(voters, undialable):
    ids = [str(number) for number in range(1, voters + 1)]
    status = cluster(
        voters,
        statuses={i: member_status(i, version="3.6.12") for i in ids},
        disconnected=tuple((i, undialable) for i in ids if i != undialable),
    )
    verdict = REMOVE.evaluate(status, context(undialable, retiring=True, requested_min_voters=voters))
    assert verdict.code == Failure.TOO_FEW_VOTERS


def test_voter_that_no_peer_can_dial_keeps_the_failure_tolerance_beside_an_unknown_voter():
    status = cluster(5, down=("2",), unknown_voters=("2",), disconnected=(("1", "3"), ("4", "3"), ("5", "3")))
    assert REMOVE.evaluate(status, context("3", retiring=True)).code == Failure.QUORUM_AT_RISK


def test_min_voters_requires_retiring():
    with pytest.raises(ValidationError, match="min_voters: applies only to a retirement"):
        RemoveRequest(cluster="prod", member="etcd-3", min_voters=5)


@pytest.mark.parametrize(
    ("requested", "forged"),
    [({}, {"retiring": True}), ({"retiring": True, "min_voters": 5}, {"retiring": True, "requested_min_voters": 4})],
)
def test_a_forged_input_cannot_relax_min_voters(requested, forged):
    request = RemoveRequest(cluster="prod", member="etcd-3", **requested)
    authorizer = Authorizer(None, SimpleNamespace(client=None, call=lambda lookup: lookup.close() or request))
    authorizer.verify_old_member(cluster(), context("3", requested_min_voters=5))
    with pytest.raises(UntrustedCaller):
        authorizer.verify_old_member(cluster(), context("3", **forged))


@pytest.fixture
def retirement():
    return retire.Retirement(REQUEST)


@pytest.fixture
def attempt(monkeypatch, retirement):
    """Return a function that makes an attempt, which sees these statuses in turn, and returns its reason code."""
    monkeypatch.setattr(retire, "find_run", AsyncMock(return_value=None))
    monkeypatch.setattr(retire, "start", AsyncMock(side_effect=AssertionError("a removal was submitted")))

    async def attempt(*statuses, **facts):
        remaining = list(statuses)

        def observe():
            return remaining.pop(0) if len(remaining) > 1 else remaining[0]

        def plan(_client, _settings, request, conflicts):
            status = observe().with_conflicts(conflicts)
            checks = preflight_checks(status, request.requested_change, Policy(), **facts)
            _, old = check_old_member("prod", status, request.requested_change, EarlierRuns())
            return SimpleNamespace(checks=checks, status=status, old_member=old)

        monkeypatch.setattr(retire, "probe", AsyncMock(side_effect=lambda *_: Probe(Policy(), observe())))
        monkeypatch.setattr(retire, "fetch_change_plan", AsyncMock(side_effect=plan))
        error = await retirement.attempt(None, None)
        return error and error.reason_code

    return attempt


@pytest.mark.parametrize(("error", "removed"), [(RPCStatusCode.UNAVAILABLE, ["3"]), (RPCStatusCode.NOT_FOUND, [])])
async def test_result_of_the_removal_is_read_again_unless_it_is_gone(attempt, retirement, monkeypatch, error, removed):
    outcome = Outcome(cluster="prod", member="etcd-3", member_id="3", outcome="removed", workflow_id="", run_id="")
    reads = AsyncMock(side_effect=[RPCError("failed", error, b""), SimpleNamespace(end=outcome)])
    monkeypatch.setattr(retire, "start", AsyncMock(return_value=(AsyncMock(), False)))
    monkeypatch.setattr(retire, "read_change_status", reads)
    await attempt(cluster(4))
    assert reads.await_count == 1
    assert await attempt(GONE) is None
    assert retirement.removed == removed


async def test_absence_counts_only_in_a_cluster_that_is_known_to_be_good(attempt):
    assert await attempt(GONE) is None
    assert await attempt(GONE, identity_refusal=refuse_changed_id(GONE, "bad")) == Failure.WRONG_CLUSTER
    assert await attempt(replace(GONE, leader="")) == Code.NO_LEADER
    compared = cluster(2, revisions={"1": 9, "2": 5})
    assert await attempt(compared.with_conflicts([("2", "1")])) == Failure.DATA_DIVERGED
    assert await attempt(compared) == Failure.DATA_DIVERGED  # writes have hidden the conflict


async def test_absence_does_not_count_in_another_cluster_than_the_one_that_had_the_member(attempt):
    assert await attempt(cluster()) == Failure.TOO_FEW_VOTERS
    assert await attempt(replace(GONE, cluster_id="bad")) == Failure.WRONG_CLUSTER


async def test_hidden_divergence_still_holds_back_the_removal_of_the_tie_breaker(attempt):
    compared = cluster(down=("3",), revisions={"1": 9, "2": 5})
    assert await attempt(compared.with_conflicts([("2", "1")])) == Failure.DATA_DIVERGED
    assert await attempt(compared) == Failure.DATA_DIVERGED


async def test_corrupt_alarm_is_left_to_a_person(attempt):
    """It may name a good member, and no successor can join until it is disarmed."""
    statuses = {i: member_status(i, alarms=[Alarm("3", "CORRUPT")]) for i in "123"}
    assert await attempt(cluster(statuses=statuses)) == Failure.CORRUPT_ALARM


async def test_member_that_joins_during_an_attempt_is_noticed(attempt):
    assert await attempt(GONE, cluster()) == Failure.TOO_FEW_VOTERS


async def test_crafted_name_gets_no_other_member_removed(attempt):
    status = cluster(5)
    members = (*status.members[:4], replace(status.members[4], name="etcd-3"))
    assert await attempt(replace(status, members=members)) == Failure.AMBIGUOUS_MEMBER


def test_machine_is_needed_while_no_majority_has_good_data():
    alarms = [Alarm("1", "CORRUPT"), Alarm("2", "CORRUPT")]
    corrupt = cluster(3, statuses={i: member_status(i, alarms=alarms) for i in "123"})
    tied = cluster(2, revisions={"1": 7, "2": 9}).with_conflicts([("1", "2")])
    codes = [
        getattr(refuse_without_good_majority(status, "prod"), "code", None) for status in (corrupt, tied, cluster())
    ]
    assert codes == [Failure.CORRUPT_ALARM, Failure.DATA_DIVERGED, None]
