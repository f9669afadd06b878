"""Which hints advise wiping a member, and which member counts as having joined since."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest
from status_builders import NEW_ID, NEW_URL, cluster, learner

from memberflow.client.past_hints import advises_wiping, find_later_member, with_checked_hint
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
    assert find_later_member(cluster(3, member), FAILED, ("http://10.0.1.9:2380", NEW_URL)) == member


@pytest.mark.parametrize(
    ("member", "fields"),
    [
        (learner(), {"member_id": NEW_ID}),
        (learner(), {"leaving": {"etcd-9": NEW_ID}}),
        (replace(learner(), is_zombie=True), {}),
        (learner("etcd-90", url="http://10.0.0.90:2380"), {}),
    ],
    ids=["own new member", "own old member", "zombie", "unrelated"],
)
def test_other_members_are_not_later(member, fields):
    assert find_later_member(cluster(3, member), FAILED.model_copy(update=fields), (NEW_URL,)) is None
