"""The preflight of a replace: which half comes first and why, and what is refused before anything is done."""

from __future__ import annotations

from dataclasses import replace

import pytest
from status_builders import (
    LOOSE,
    cluster,
    context,
    learner,
    member_status,
    replace_checks,
    replace_request,
    verdict_named,
    voter,
)

from memberflow.membership.checks import first_refusal
from memberflow.membership.join_rules import evaluate_add
from memberflow.membership.model import Alarm
from memberflow.membership.policy import Policy
from memberflow.membership.preflight import choose_order, find_members
from memberflow.membership.removal_rules import evaluate_removal

OLD_URL = "http://10.0.0.3:2380"
LEARNER = learner("old", "8", "http://10.0.0.8:2380")
NEW_VOTER = replace(learner(), is_learner=False)


def old_of(status, request):
    """The member that leaves, None where it has left."""
    return next(iter(find_members(status, request.old)), None)


HEALTHY = ("add-first", "the old member is healthy, so the spare never shrinks")
DOWN = ("remove-first", "the old member is down, and etcd may refuse an add while a voter is down")
SLOT = ("remove-first", "the old member is a learner and takes the learner slot")
SAME = ("remove-first", "the new member has the old one's name or peer URL")
FORWARD = ("add-first", "the new member is a voter already")
ADD_ASKED, REMOVE_ASKED = (("add-first", "asked for with --order"), ("remove-first", "asked for with --order"))
MAY_LIVE = "etcd-3 (3) may live: it does not answer, and whether the leader hears it is not known"
UNCLEAR = (
    "add-first",
    f"{MAY_LIVE}, so it is not removed first (if you know that it is dead: `--order remove-first --force`)",
)
ORDERS = {
    "a healthy member": (cluster(3), replace_request(), HEALTHY),
    "the leader": (cluster(3, leader="3"), replace_request(), HEALTHY),
    "a dead member": (cluster(3, down=("3",)), replace_request(), DOWN),
    "a member that follows nobody": (
        cluster(3, statuses={"1": member_status("1"), "2": member_status("2"), "3": member_status("3", leader="")}),
        replace_request(),
        DOWN,
    ),
    "a member that only this worker cannot reach": (
        cluster(3, down=("3",), up_via_leader=("3",)),
        replace_request(),
        HEALTHY,
    ),
    "a member of which nothing is known": (cluster(3, down=("3",), unknown_voters=("3",)), replace_request(), UNCLEAR),
    "a healthy member beside a dead one": (cluster(3, down=("2",)), replace_request(), HEALTHY),
    "a learner": (cluster(3, LEARNER), replace_request("old"), SLOT),
    "a learner, add-first asked for": (cluster(3, LEARNER), replace_request("old", order="add-first"), SLOT),
    "a wiped one: same name": (cluster(3), replace_request("3", "etcd-3"), SAME),
    "a wiped one: same peer URL": (cluster(3), replace_request("3", url=OLD_URL), SAME),
    "a wiped one, add-first asked for": (cluster(3), replace_request("3", "etcd-3", OLD_URL, order="add-first"), SAME),
    "the new one is a voter already": (cluster(3, NEW_VOTER, down=("3",)), replace_request(), FORWARD),
    "the new one is a voter, remove-first asked for": (
        cluster(3, NEW_VOTER),
        replace_request(order="remove-first"),
        FORWARD,
    ),
    "the new one is a learner still": (cluster(3, learner()), replace_request(), HEALTHY),
    "add-first asked for": (cluster(3, down=("3",)), replace_request(order="add-first"), ADD_ASKED),
    "remove-first asked for": (cluster(3), replace_request(order="remove-first"), REMOVE_ASKED),
    "the old one is gone": (
        cluster(2),
        replace_request(ignore_missing=True),
        ("add-first", "the old member is gone already"),
    ),
}


@pytest.mark.parametrize("case", ORDERS)
def test_order(case):
    """Which half comes first, and why? The plan says it in the same words."""
    status, request, expected = ORDERS[case]
    first = choose_order(status, old_of(status, request), request)
    assert expected == (first.order, first.reason)
    told = [c.verdict.message for c in replace_checks(status, request) if c.name == "order" and c.verdict.kind == "ok"]
    assert set(told) <= {f"{first.order}: {first.reason}"}


IMPOSSIBLE = {
    "same name": (cluster(3), replace_request("3", "etcd-3", order="add-first"), SAME),
    "same peer URL": (cluster(3), replace_request("3", url=OLD_URL, order="add-first"), SAME),
    "the learner slot": (cluster(3, LEARNER), replace_request("old", order="add-first"), SLOT),
}


@pytest.mark.parametrize("case", IMPOSSIBLE)
def test_an_order_that_is_impossible_is_refused(case):
    """Nothing was done; the reason is the one that decides the order."""
    status, request, (_, why) = IMPOSSIBLE[case]
    check = first_refusal(replace_checks(status, request))
    assert check.code == "OrderImpossible"
    assert check.message.endswith(f"can't be replaced add-first: {why}")
    assert "--order remove-first" in check.hint


def test_an_old_member_by_name_must_not_share_a_peer_url_with_the_new_one():
    """Repeated, it would find the new member under that URL; the ID is nobody else's ever."""
    check = first_refusal(replace_checks(cluster(3), replace_request(url=OLD_URL)))
    assert check.code == "AmbiguousMember"
    assert "etcd-3 (3) has a peer URL of the new one, and is given by its name" in check.message
    assert "give the ID 3" in check.hint
    for wanted in ("3", voter(3)):
        assert first_refusal(replace_checks(cluster(3), replace_request("3", url=OLD_URL), wanted=wanted)) is None


def test_a_removal_that_comes_first_is_judged_at_once():
    """On the final size: the new voter is returning. What is refused says what the judgement says."""
    remove_first = replace_request(order="remove-first")
    assert first_refusal(replace_checks(cluster(3, down=("3",)), policy=Policy())) is None
    assert first_refusal(replace_checks(cluster(3, down=("3",)), policy=Policy(min_voters=4))) is None
    cases = {
        "TooFewVoters": (cluster(3), Policy()),
        "QuorumAtRisk": (cluster(5, down=("4",)), Policy()),
        "LastVoter": (cluster(1), LOOSE),
    }
    for error, (status, policy) in cases.items():
        request = replace_request(f"etcd-{len(status.members)}", order="remove-first")
        old = old_of(status, request)
        verdict = evaluate_removal(status, context(old.id, policy, is_replacement_pending=True))
        assert first_refusal(replace_checks(status, request, policy)) == verdict
        assert error == verdict.code
    assert verdict_named("removal", replace_checks(cluster(5), remove_first)).message == "etcd-3 (3) can be removed"


@pytest.mark.parametrize("status", [cluster(4, LEARNER), cluster(4, down=("2",))], ids=["slot", "down"])
def test_a_live_member_does_not_go_before_its_successor_can_come(status):
    """The new one has its peer URL, so it would leave first, and the cluster would be one voter short for long."""
    status = replace(status, statuses={**status.statuses, "1": member_status("1", version="3.5.20")})
    check = first_refusal(replace_checks(status, replace_request("3", url=OLD_URL)))
    assert (check.code, "lives and would leave first" in check.message) == ("SuccessorBlocked", True)
    assert (
        first_refusal(replace_checks(cluster(4, list_conflicts=("etcd-2",)), replace_request("3", url=OLD_URL))) is None
    ), "that passes by itself"
    dead = cluster(3, down=("3",), statuses={"1": member_status("1", version="3.5.20"), "2": member_status("2")})
    assert first_refusal(replace_checks(dead, replace_request("3", url=OLD_URL))) is None


def test_force_is_passed_to_the_removal():
    """The operator's to judge."""
    assert (
        first_refusal(replace_checks(cluster(3), replace_request(order="remove-first", force=True), Policy())) is None
    )


def test_a_removal_that_comes_last_is_told_by_its_spare():
    """The margin after each half; the look of that moment decides about the removal itself."""
    checks = replace_checks(cluster(3))
    assert "removal" not in {c.name for c in checks}
    assert [c.verdict.message for c in checks if c.name == "spare"] == [
        "3 voters become 4, and 1 may die, as before",
        "3 voters again, and 1 may die, as before",
    ]
    told = [
        c.verdict.message
        for c in replace_checks(cluster(4, down=("4",)), replace_request("etcd-4", order="add-first"))
        if c.name == "spare"
    ]
    assert told[1] == "4 voters again, and 1 may die instead of 0"


def test_a_removal_that_comes_first_is_no_end():
    """One of three voters is dead: what a replacement is for stands last, and the terminal shows the last one."""
    checks = replace_checks(cluster(3, down=("3",)))
    assert [c.verdict.message for c in checks if c.name == "spare"] == [
        "3 voters become 2, and 0 may die, as before",
        "3 voters again, and 1 may die instead of 0",
    ]


def test_between_its_halves_the_removal_is_judged_without_the_new_voter():
    """A replace in a cluster of one has two voters then, and goes on to one. No other change may do that."""
    between, request = cluster(1, NEW_VOTER), replace_request("etcd-1")
    assert first_refusal(replace_checks(between, request, Policy(), successor=NEW_VOTER.id)) is None
    assert first_refusal(replace_checks(between, request, Policy())).name == "TooFewVoters"


def test_a_corrupt_member_goes_first():
    """Nothing may be copied from it; the corrupt member's alarm does not stand in the way of its own replacement."""
    corrupt = {**cluster(3).statuses, "3": member_status("3", alarms=(Alarm("3", "CORRUPT"),))}
    status = cluster(3, statuses=corrupt)
    assert choose_order(status, status.member("3"), replace_request()).order == "remove-first"
    assert first_refusal(replace_checks(status)) is None
    assert first_refusal(replace_checks(status, replace_request("etcd-2"))).name == "CorruptAlarm"


NEWCOMERS = {
    "may come": (cluster(3), replace_request(), "ok", "etcd-9 can be added"),
    "is there already": (cluster(3, NEW_VOTER), replace_request(), "ok", "etcd-9 is a voter already"),
    "in the place of a learner": (cluster(3, LEARNER), replace_request("old"), "ok", "etcd-9 can be added"),
    "under the old one's name and URL": (
        cluster(3),
        replace_request("3", "etcd-3", OLD_URL),
        "ok",
        "etcd-3 can be added",
    ),
    "after a dead one": (cluster(3, down=("3",)), replace_request(), "ok", "etcd-9 can be added"),
    "before a dead one": (
        cluster(3, down=("3",)),
        replace_request(order="add-first"),
        "wait",
        "etcd refuses an add while these voters are down: etcd-3 (3)",
    ),
    "beside another dead one": (cluster(3, down=("2",)), replace_request(), "wait", "etcd refuses an add while these"),
    "beside another dead one of four": (cluster(4, down=("2",)), replace_request(), "ok", "etcd-9 can be added"),
    "beside somebody else's learner": (cluster(3, LEARNER), replace_request(), "wait", "learner old (8)"),
    "under a third one's name": (cluster(3), replace_request(name="etcd-2"), "refuse", "the name etcd-2 belongs to"),
    "under a third one's URL": (
        cluster(3),
        replace_request(url="http://10.0.0.2:2380"),
        "refuse",
        "belongs to member etcd-2",
    ),
}


@pytest.mark.parametrize("case", NEWCOMERS)
def test_the_member_that_comes(case):
    """Judged as the cluster will be when its turn has come: without the old member only if that one goes first."""
    status, request, verdict, evidence = NEWCOMERS[case]
    check = verdict_named("join", replace_checks(status, request))
    assert verdict == check.kind
    assert evidence in check.message


def test_corruption_is_not_copied():
    """A new member would take it over from whomever it learns; no order mends that."""
    status = cluster(3, statuses={"1": member_status("1", alarms=[Alarm("2", "CORRUPT")])})
    for request in (replace_request(order="add-first"), replace_request(order="remove-first")):
        check = first_refusal(replace_checks(status, request))
        assert (check.code, check.message) == ("CorruptAlarm", evaluate_add(status, context()).message)
