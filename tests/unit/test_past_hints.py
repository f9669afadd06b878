"""Which hints advise wiping a member, and which member counts as having joined since."""

from __future__ import annotations

import re
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
from status_builders import NEW_ID, NEW_URL, cluster, context, learner

from memberflow.client import past_hints
from memberflow.client.past_hints import advises_wiping, with_checked_hint
from memberflow.membership.diagnosis.later_member import find_later_member
from memberflow.membership.diagnosis.startup import hint_after_rollback
from memberflow.membership.reasons.failures import Failure
from memberflow.membership.rules.promote import evaluate_promotion_verified
from memberflow.membership.steps import ADD, PROMOTE
from memberflow.payloads.outcomes import Outcome
from support.repository import ROOT

FAILED = Outcome(
    cluster="prod",
    member="etcd-9",
    member_id="f",
    outcome="failed",
    workflow_id="memberflow:prod:join:etcd-9",
    run_id="",
)
# The phrases that mention a data directory without advising to wipe it.
HARMLESS = ("copy its data directory", "its existing data directory")


def test_every_hint_about_a_data_directory_is_classified():
    """The advice is recognized by its wording, so a hint that is added or reworded must not escape."""
    sources = [
        path for name in ("activities", "workflows", "memberflow/membership") for path in ROOT.glob(f"{name}/**/*.py")
    ]
    code = re.sub(r'(?s)""".*?"""', "", "".join(path.read_text() for path in sources))
    phrases = re.findall(r'"([^"\n]*data dir[^"\n]*)"', code)
    assert len(phrases) > 8, "the hints were not found"
    for phrase in phrases:
        assert advises_wiping(phrase) != any(harmless in phrase for harmless in HARMLESS), phrase


async def test_other_hints_are_left_alone_without_a_check():
    outcome = FAILED.model_copy(update={"hint": "stop etcd there and copy its data directory"})
    assert await with_checked_hint(None, None, outcome, 10) == outcome


@pytest.mark.parametrize(
    "member",
    [learner(), learner("other"), learner(url="http://10.0.0.8:2380"), learner("ETCD-9.example", url="http://a:2380")],
)
def test_started_member_with_the_name_or_a_peer_url_is_later(member):
    assert find_later_member(cluster(3, member), "etcd-9", ("http://10.0.1.9:2380", NEW_URL), {"f"}) == member


@pytest.mark.parametrize(
    ("member", "own_id"),
    [
        (learner(), NEW_ID),
        (replace(learner(), is_zombie=True), "f"),
        (learner("etcd-90", url="http://10.0.0.90:2380"), "f"),
    ],
    ids=["own member", "zombie", "unrelated"],
)
def test_other_members_are_not_later(member, own_id):
    assert find_later_member(cluster(3, member), "etcd-9", (NEW_URL,), {own_id}) is None


@pytest.mark.parametrize("fields", [{}, {"member_id": NEW_ID}, {"leaving": {"etcd-9": NEW_ID}}])
async def test_own_members_of_a_past_change_do_not_withdraw_its_hint(monkeypatch, fields):
    status = cluster(3, learner())
    monkeypatch.setattr(past_hints, "read_requested_peer_urls", AsyncMock())
    monkeypatch.setattr(past_hints, "probe", AsyncMock(return_value=Mock(status=status, listed_peer_urls=())))
    outcome = FAILED.model_copy(update={"hint": "empty its data directory", "cluster_id": status.cluster_id, **fields})
    checked = await with_checked_hint(Mock(), None, outcome, 10)
    assert (checked == outcome) is bool(fields)


@pytest.mark.parametrize("evaluate", [ADD.evaluate, PROMOTE.evaluate, evaluate_promotion_verified])
@pytest.mark.parametrize("is_old_member", [False, True])
def test_change_whose_learner_was_removed_spares_a_later_member(evaluate, is_old_member):
    """The old member of a replacement may have the same name, and is not a later one."""
    removed = replace(context("f"), old_member_id=NEW_ID if is_old_member else None)
    verdict = evaluate(cluster(3, learner()), removed)
    assert verdict.code == Failure.REMOVED_BY_OTHERS
    assert advises_wiping(verdict.hint) is is_old_member, verdict


def test_advice_for_a_removed_learner_spares_an_etcd_that_is_in_use():
    """The peer URL may have been wrong, and have led to a voter of this cluster or of another."""
    for hint in (hint_after_rollback("etcd-9 was started"), PROMOTE.evaluate(cluster(3), context(NEW_ID)).hint):
        assert advises_wiping(hint)
        assert re.search("back up and (delete|empty) its data directory", hint)
        assert "unless that etcd serves another cluster you need" in hint
        assert "a voter that `memberflow status` still lists under another address" in hint
