"""Removals: when a member may go, who leads after it, and when it is gone."""

from __future__ import annotations

from dataclasses import replace

import pytest
from status_builders import NEW_ID, cluster, context, evaluate, learner, member_status

from memberflow.membership.model import Alarm, RaftProgress
from memberflow.membership.policy import Policy
from memberflow.membership.removal_rules import evaluate_removal, transferee
from memberflow.membership.verdicts import Done, Ready, Refuse, StepContext, Wait

TARGET = "3"
JOINED = replace(learner(), is_learner=False)


def loose(**policy) -> Policy:
    return Policy(**{"min_voters": 1, **policy})


def going(policy: Policy | None = None, **more) -> StepContext:
    """StepContext of the removal of the third member."""
    return context(TARGET, policy or loose(), **more)


def check(verdict, expected):
    """A text stands for a Refuse: its error, then parts of its reason; a text of no error for the reason of a Wait."""
    if not isinstance(expected, str):
        assert expected == verdict
        return
    error, *parts = expected.split("|")
    if isinstance(verdict, Wait):
        assert error in verdict.message
        return
    assert isinstance(verdict, Refuse), verdict
    assert error == verdict.code
    assert all(part in verdict.message for part in parts), verdict.message


# ---- how many may be spared ----

# Voters, dead ones beside the target, whether the target lives; the spare before and after its removal.
ARITHMETIC = [
    *[(2, 0, True, 0, 0), (2, 0, False, -1, 0)],
    *[(3, 0, True, 1, 0), (3, 0, False, 0, 0), (3, 1, True, 0, -1)],
    *[(4, 0, True, 1, 1), (4, 0, False, 0, 1), (4, 1, True, 0, 0)],
    *[(5, 0, True, 2, 1), (5, 0, False, 1, 1), (5, 1, True, 1, 0), (5, 1, False, 0, 0), (5, 2, True, 0, -1)],
    *[(6, 0, True, 2, 2), (6, 0, False, 1, 2), (6, 1, True, 1, 1), (6, 1, False, 0, 1), (6, 2, True, 0, 0)],
    *[(7, 0, True, 3, 2), (7, 0, False, 2, 2), (7, 1, True, 2, 1), (7, 1, False, 1, 1), (7, 2, True, 1, 0)],
    *[(7, 2, False, 0, 0), (7, 3, True, 0, -1)],
]


def gone_from(voters: int, dead: int, *, alive: bool, policy: Policy, force: bool = False):
    """The verdict on the removal of the last voter, beside so many dead ones."""
    target = str(voters)
    down = tuple(str(voters - n) for n in range(int(alive), dead + 1))
    return evaluate_removal(cluster(voters, down=down), context(target, policy, force=force))


@pytest.mark.parametrize("min_voters", [1, 3])
@pytest.mark.parametrize(("voters", "dead", "alive", "before", "after"), ARITHMETIC)
def test_the_spare_of_one_to_seven_voters(voters, dead, alive, before, after, min_voters):
    """Never below zero, and with three voters or more none is the last that could die. The reason tells the numbers."""
    verdict = gone_from(voters, dead, alive=alive, policy=Policy(min_voters=min_voters))
    if voters - 1 < min_voters:
        check(verdict, "TooFewVoters")
    elif after >= 0 and after >= min(int(min_voters == 3), before):
        assert verdict == Ready()
    else:
        live = voters - 1 - dead
        told = f"{voters - 1} voters with {live} alive would spare {after} instead of {before}"
        check(verdict, f"QuorumAtRisk|{told}" + ("|no other voter could die" if after >= 0 else "|lose its quorum"))


@pytest.mark.parametrize(("voters", "dead", "alive", "before", "after"), ARITHMETIC)
def test_force_never_costs_the_quorum(voters, dead, alive, before, after):
    """It skips what is the operator's to judge, and etcd itself would refuse the rest."""
    verdict = gone_from(voters, dead, alive=alive, policy=Policy(min_voters=7), force=True)
    check(verdict, Ready() if after >= 0 else "QuorumAtRisk|lose its quorum")


def test_a_voter_that_only_this_worker_cannot_reach_counts_as_alive():
    """It acknowledged an entry to the leader: it is neither called down, nor does its silence cost spare."""
    hidden = cluster(3, down=("2",), up_via_leader=("2",))
    assert evaluate_removal(hidden, going()) == Ready()
    verdict = evaluate_removal(cluster(5, down=("2", "4"), up_via_leader=("2",)), going(Policy()))
    told = "QuorumAtRisk|instead of 1|this worker cannot reach these voters, although the leader does: etcd-2"
    check(verdict, f"{told}|these voters are down: etcd-4")


def test_the_removal_of_a_voter_out_of_reach_is_that_of_a_living_one():
    """Taken for dead, its removal would cost nothing. The same where nothing is known of it."""
    for found in ("up_via_leader", "unclear"):
        gone = cluster(5, down=("3", "4"), **{found: ("3",)})
        told = "QuorumAtRisk|4 voters with 3 alive would spare 0 instead of 1"
        check(evaluate_removal(gone, going(Policy())), told)
    assert evaluate_removal(cluster(5, down=("3", "4")), going(Policy())) == Ready()


def test_a_voter_of_which_nothing_is_known_does_not_count_as_alive():
    """It does not answer, and the leader was not heard about it: a URL at which it answers would help."""
    seen = cluster(3, down=("2",), unknown_voters=("2",))
    verdict = evaluate_removal(seen, going())
    check(verdict, "QuorumAtRisk|do not answer, and whether the leader hears them is not known: etcd-2 (2)")
    assert (
        verdict.hint == "write a client URL at which this worker reaches etcd-2 into `endpoints` of the clusters file"
    )
    verdict = evaluate_removal(cluster(3, down=("2",)), going())
    check(verdict, "QuorumAtRisk|these voters are down: etcd-2 (2)")
    assert verdict.hint == "start them again first"


def test_leadership_goes_to_a_voter_that_this_worker_reaches():
    """Else no further call of the change could be sent."""
    seen = cluster(3, down=("2",), up_via_leader=("2",))
    assert transferee(seen, context("1")).id == "3"


def test_the_reason_names_the_others_that_are_down():
    """And not the member that goes."""
    told = evaluate_removal(cluster(5, down=(TARGET, "4", "5")), going()).message
    assert "etcd-4 (4): DeadlineExceeded; etcd-5 (5): DeadlineExceeded" in told
    assert "etcd-3" not in told


@pytest.mark.parametrize(
    ("voters", "min_voters", "is_replacement_pending", "force", "expected"),
    [
        (4, 3, False, False, Ready()),
        (3, 3, False, False, "TooFewVoters|3 voters would become 2, and min_voters is 3"),
        (3, 3, False, True, Ready()),
        (3, 3, True, False, "TooFewVoters|etcd-2 (2) lives and would leave first: 3 voters would be 2"),
        (4, 3, True, False, Ready()),
        (3, 3, True, True, Ready()),
        (2, 3, True, False, "TooFewVoters|etcd-2 (2) lives and would leave first: 2 voters would be 1"),
        (2, 1, False, False, Ready()),
    ],
)
def test_min_voters(voters, min_voters, is_replacement_pending, force, expected):
    """Judged on the final size of the change, and for a live voter that leaves first also between the halves."""
    policy = loose(min_voters=min_voters)
    verdict = evaluate_removal(
        cluster(voters), context("2", policy, is_replacement_pending=is_replacement_pending, force=force)
    )
    check(verdict, expected)


def test_a_replacement_is_held_to_the_spare_of_its_beginning():
    """Its new voter has died meanwhile: without the old one, no other may die."""
    status = cluster(3, JOINED, down=(JOINED.id,))
    check(evaluate_removal(status, going(Policy())), Ready())
    told = "QuorumAtRisk|would spare 0 instead of 1: no other voter could die"
    check(evaluate_removal(status, going(Policy(), successor=JOINED.id)), told)


def test_a_member_that_died_since_the_beginning_leaves_first():
    """A replacement was held, or came to nothing, and began again."""
    status = cluster(3, down=(TARGET,))
    check(evaluate_removal(status, going(Policy(), is_replacement_pending=True)), Ready())


# ---- everything else that speaks against it ----


def alarmed(member_id: str, kind: str):
    """Three voters, of which the first tells of an alarm, as every member does."""
    words = {n: member_status(n) for n in "123"}
    return cluster(3, statuses={**words, "1": member_status("1", alarms=[Alarm(member_id, kind)])})


REMOVAL = {
    "may go": (cluster(3), going(), Ready()),
    "gone already": (cluster(2), going(Policy()), Done()),
    "the last voter": (cluster(1), context("1", loose()), "LastVoter|etcd-1 (1)"),
    "the last voter, by force": (cluster(1), context("1", loose(), force=True), "LastVoter"),
    "the last voter, replaced": (
        cluster(1),
        context("1", loose(), is_replacement_pending=True, force=True),
        "LastVoter",
    ),
    "the last voter beside a learner": (cluster(1, learner()), context("1", loose()), "LastVoter"),
    "another is corrupt": (alarmed("2", "CORRUPT"), going(), "CorruptAlarm|active on 2|etcd-3 (3)"),
    "another is corrupt, by force": (alarmed("2", "CORRUPT"), going(force=True), Ready()),
    "a corrupt one is gone": (alarmed("7", "CORRUPT"), going(), Ready()),
    "the target is corrupt": (alarmed(TARGET, "CORRUPT"), going(), Ready()),
    "no space": (alarmed("2", "NOSPACE"), going(), Ready()),
    "a learner": (cluster(3, learner()), context(NEW_ID), Ready()),
    "a learner of a single voter": (cluster(1, learner("")), context(NEW_ID), Ready()),
    "a learner beside a dead voter": (cluster(3, learner(), down=("3",)), context(NEW_ID), Ready()),
    "a learner beside a corrupt voter": (
        replace(alarmed("2", "CORRUPT"), members=cluster(3, learner()).members),
        context(NEW_ID),
        Ready(),
    ),
    "a dead voter beside a stuck learner": (
        cluster(3, learner(""), down=(TARGET,)),
        going(Policy(min_voters=2)),
        Ready(),
    ),
    "the leader": (cluster(3, leader=TARGET), going(), "StillLeader|etcd-3 (3) leads"),
    "the leader, and too few voters": (cluster(3, leader=TARGET), going(Policy()), "TooFewVoters"),
    "lists that differ": (cluster(3, list_conflicts=("2 lists more",)), going(), "voters disagree"),
    "a leader that is silent": (cluster(5, down=("1",)), going(), "leader 1 does not answer"),
    "no leader": (cluster(3, leader=""), going(), "no leader"),
    "no leader, the last voter": (cluster(1, leader=""), context("1", loose()), "LastVoter"),
    "no leader for a learner to leave": (cluster(3, learner(), leader=""), context(NEW_ID), "no leader"),
}


@pytest.mark.parametrize("case", REMOVAL)
def test_removal(case):
    """When may a member be removed?"""
    status, known, expected = REMOVAL[case]
    check(evaluate("remove", status, known), expected)


# ---- leadership ----

MOVE = {
    "it leads": (cluster(3, leader=TARGET), Ready()),
    "another leads": (cluster(3), Done()),
    "gone": (cluster(2), Done()),
    "nobody leads": (cluster(3, leader=""), "no leader"),
    "lists that differ": (cluster(3, leader=TARGET, list_conflicts=("2 lists more",)), "voters disagree"),
    "it leads and is silent": (cluster(3, leader=TARGET, down=(TARGET,)), "leader 3 does not answer"),
    "nobody else lives": (cluster(3, leader=TARGET, down=("1", "2")), "no other voter could lead: these voters are"),
    "only a learner lives": (cluster(3, learner(), leader=TARGET, down=("1", "2")), "no other voter could lead"),
}


@pytest.mark.parametrize("case", MOVE)
def test_move(case):
    """When may, and when must, leadership be moved away?"""
    status, expected = MOVE[case]
    check(evaluate("move", status, going()), expected)


def test_a_leader_whose_removal_was_sent():
    """It is silent, since nobody asks it. Its leadership is moved all the same, or the removal would wait for it."""
    status = cluster(3, leader=TARGET, down=(TARGET,))
    assert evaluate("move", status, going(avoid=(TARGET,))) == Ready()


def at(**match: int) -> dict[str, RaftProgress]:
    return {name.removeprefix("m"): RaftProgress(index, "StateReplicate") for name, index in match.items()}


HEIRS = {
    "the most caught up": (cluster(4, leader=TARGET, progress=at(m1=7, m2=9, m3=9, m4=8)), "2"),
    "never the leader itself": (cluster(2, leader="1", progress=at(m1=9, m2=7)), "2"),
    "never a corrupt one": (
        replace(
            alarmed("2", "CORRUPT"),
            leader=TARGET,
            statuses={n: member_status(n, leader=TARGET, alarms=[Alarm("2", "CORRUPT")]) for n in "123"},
            progress=at(m1=7, m2=9, m3=9),
        ),
        "1",
    ),
    "never a dead one": (cluster(3, leader=TARGET, down=("2",), progress=at(m1=7, m2=9, m3=9)), "1"),
    "never a learner": (cluster(2, learner(), leader="1", progress={**at(m1=9, m2=7), NEW_ID: at(m9=9)["9"]}), "2"),
    "never one that follows nobody": (
        cluster(
            3, leader=TARGET, statuses={n: member_status(n, leader=lead) for n, lead in zip("123", "303", strict=True)}
        ),
        "1",
    ),
    "by its own word, where raft's is not known": (
        cluster(
            3,
            leader=TARGET,
            progress={},
            statuses={n: member_status(n, leader=TARGET, index=i) for n, i in {"1": 5, "2": 8, "3": 9}.items()},
        ),
        "2",
    ),
    "the one that has just joined comes last": (
        cluster(3, JOINED, leader=TARGET, progress={**at(m1=7, m2=8, m3=9), NEW_ID: at(m9=9)["9"]}),
        "2",
    ),
    "the one that has just joined, where there is no other": (
        cluster(3, JOINED, leader=TARGET, down=("1", "2")),
        NEW_ID,
    ),
}


@pytest.mark.parametrize("case", HEIRS)
def test_heir(case):
    """Who gets leadership?"""
    status, expected = HEIRS[case]
    heir = transferee(status, context(status.leader))
    assert heir
    assert expected == heir.id


def test_no_heir():
    """A single voter has nobody to hand over to."""
    assert transferee(cluster(1, learner()), context("1")) is None


# ---- afterwards ----

GONE = {
    "gone": (cluster(2), Done()),
    "still listed": (cluster(3), "still shows the member"),
    "gone, lists differ": (cluster(2, list_conflicts=("2 lists more",)), "voters disagree"),
    "gone, and nobody leads": (cluster(2, leader=""), "no leader"),
    "gone, and still taken for the leader": (cluster(2, leader=TARGET), "leader 3 does not answer"),
}


@pytest.mark.parametrize("case", GONE)
def test_gone(case):
    """When is a removal complete? When every list says so, and a leader answers."""
    status, expected = GONE[case]
    check(evaluate("gone", status, going()), expected)
