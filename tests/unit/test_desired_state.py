"""The changes between a cluster and a list: which ones, in which order, and when the list cannot be reached."""

from __future__ import annotations

from dataclasses import dataclass, replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from status_builders import LOOSE, cluster, learner, member_status, verdict_named, voter

from activities.apply import check_plan
from memberflow.membership.checks import first_refusal
from memberflow.membership.desired_state import plan_changes
from memberflow.membership.failures import Failure
from memberflow.membership.model import Alarm, Member
from memberflow.membership.policy import Policy
from memberflow.membership.verdicts import quorum
from memberflow.messages.apply import ApplyRequest, DesiredMember


@dataclass(frozen=True)
class Listed:
    """A member of the list."""

    name: str
    peer_urls: tuple[str, ...]


def url(number):
    return f"http://10.0.0.{number}:2380"


def listed(*numbers):
    """Members etcd-1, etcd-2 …, each at its own peer URL."""
    return [Listed(f"etcd-{number}", (url(number),)) for number in numbers]


def steps(status, wanted, *, prune=True, policy=LOOSE):
    """The changes in words, each with the hex ID of the member that leaves."""
    way = plan_changes(status, wanted, policy, prune=prune)
    assert first_refusal(way.checks) is None, way.checks
    return [
        " ".join(filter(None, (s.operation, s.member if s.operation != "remove" else "", s.old))) for s in way.steps
    ]


def refused(status, wanted, *, prune=True, policy=LOOSE):
    way = plan_changes(status, wanted, policy, prune=prune)
    assert way.steps == ()
    return first_refusal(way.checks)


CASES = {
    "as listed": (cluster(3), listed(1, 2, 3), []),
    "in another order": (cluster(3), listed(3, 1, 2), []),
    "one new": (cluster(3), listed(1, 2, 3, 4), ["join etcd-4"]),
    "one to five, in the list's order": (
        cluster(1),
        listed(1, 5, 2, 4, 3),
        ["join etcd-5", "join etcd-2", "join etcd-4", "join etcd-3"],
    ),
    "one gone": (cluster(4), listed(1, 2, 3), ["remove 4"]),
    "an even size": (cluster(5), listed(1, 2, 3, 4), ["remove 5"]),
    "from two to four": (cluster(2), listed(1, 2, 3, 4), ["join etcd-3", "join etcd-4"]),
    "one replaced": (cluster(3), listed(1, 2, 4), ["replace etcd-4 3"]),
    "all replaced, the leader last": (
        cluster(3, leader="2"),
        listed(4, 5, 6),
        ["replace etcd-4 1", "replace etcd-5 3", "replace etcd-6 2"],
    ),
    "the last voter": (cluster(1), listed(2), ["replace etcd-2 1"]),
    "more come than go: they come before healthy voters leave": (
        cluster(3),
        listed(4, 5, 6, 7, 8),
        ["join etcd-7", "join etcd-8", "replace etcd-4 2", "replace etcd-5 3", "replace etcd-6 1"],
    ),
    "fewer come than go, the leader last": (
        cluster(5, leader="1"),
        listed(6, 7, 8),
        ["replace etcd-6 2", "replace etcd-7 3", "replace etcd-8 4", "remove 5", "remove 1"],
    ),
    "a dead voter first, and then those that only join": (
        cluster(3, down=("3",)),
        listed(1, 2, 4, 5, 6),
        ["replace etcd-4 3", "join etcd-5", "join etcd-6"],
    ),
    "all dead voters but one leave before a member comes": (
        cluster(5, down=("4", "5")),
        listed(1, 2, 3, 6, 7),
        ["remove 4", "replace etcd-6 5", "join etcd-7"],
    ),
    "a learner whose name a new member has": (
        cluster(3, learner("etcd-4", url=url(40))),
        listed(1, 2, 3, 4),
        ["remove 9", "join etcd-4"],
    ),
    "a dead voter before a healthy one": (
        cluster(3, leader="1", down=("3",)),
        listed(1, 4, 5),
        ["replace etcd-4 3", "replace etcd-5 2"],
    ),
    "a corrupt voter first": (
        cluster(
            3,
            leader="1",
            statuses={**cluster(3).statuses, "1": member_status("1", alarms=(Alarm("3", "CORRUPT"),))},
        ),
        listed(1, 2, 4, 5),
        ["replace etcd-4 3", "join etcd-5"],
    ),
    "a silent voter of the list stays": (cluster(3, down=("2",)), listed(1, 2, 3), []),
    "a join that is not finished": (
        cluster(3, learner("etcd-9", url=url(9))),
        listed(1, 2, 9, 4),
        ["join etcd-9", "replace etcd-4 3"],
    ),
    "a learner that has not started": (cluster(3, learner("", url=url(9))), listed(1, 2, 3, 9), ["join etcd-9"]),
    "a learner that is not in the list": (cluster(3, learner()), listed(1, 2, 4), ["remove 9", "replace etcd-4 3"]),
    "a voter that has not started": (
        cluster(3, Member("4", "", (url(4),), (), False)),
        listed(1, 2, 3, 4),
        ["join etcd-4"],
    ),
    "the same name at another peer URL, and the old machine is off": (
        cluster(3, down=("3",)),
        [*listed(1, 2), Listed("etcd-3", (url(30),))],
        ["replace etcd-3 3"],
    ),
    "one peer URL more": (cluster(3), [*listed(1, 2), Listed("etcd-3", (url(3), url(30)))], []),
    "another name at the same peer URL": (cluster(3), [*listed(1, 2), Listed("etcd-30", (url(3),))], []),
    "exchanged names": (cluster(3), [Listed("etcd-1", (url(2),)), Listed("etcd-2", (url(1),)), *listed(3)], []),
    "two members of one name": (
        cluster(3, replace(voter(4), name="etcd-3")),
        listed(1, 2, 3),
        ["remove 4"],
    ),
    "between the halves of a replace: the old one is gone": (cluster(2), listed(1, 2, 4), ["join etcd-4"]),
    "between the halves of a replace: the new one is in": (cluster(4), listed(1, 2, 4), ["remove 3"]),
}


@pytest.mark.parametrize("case", CASES)
def test_with_prune(case):
    """The cluster becomes exactly the list."""
    status, wanted, expected = CASES[case]
    assert steps(status, wanted) == expected


@pytest.mark.parametrize(
    ("status", "wanted", "expected"),
    [
        (cluster(3), listed(1), []),
        (cluster(3), listed(4, 5), ["join etcd-4", "join etcd-5"]),
        (cluster(3), listed(1, 2, 3, 4), ["join etcd-4"]),
        (cluster(3, learner()), listed(4), ["join etcd-4"]),
        (cluster(3, learner("etcd-9", url=url(9))), listed(4, 9), ["join etcd-9", "join etcd-4"]),
    ],
)
def test_without_prune_nobody_leaves(status, wanted, expected):
    """Members that are not in the list stay."""
    assert steps(status, wanted, prune=False) == expected


def test_without_prune_a_member_of_the_same_name_is_a_refusal():
    """It names the member, and the way out."""
    check = refused(cluster(3), [*listed(1, 2), Listed("etcd-3", (url(30),))], prune=False)
    assert check.code == Failure.NAME_CONFLICT
    assert check.message.startswith("the name etcd-3 belongs to member etcd-3 (3)")
    assert "--prune" in check.hint


def test_the_name_of_a_member_that_stays_is_a_refusal():
    """That member is listed under another name."""
    wanted = [Listed("etcd-1", (url(2),)), *listed(3), Listed("etcd-2", (url(20),))]
    check = refused(cluster(3), wanted)
    assert (check.code, check.hint) == (Failure.NAME_CONFLICT, "correct the list")


@pytest.mark.parametrize(
    "status", [cluster(4), cluster(4, down=("4",), unknown_voters=("4",))], ids=["alive", "unclear"]
)
def test_one_wrong_digit_removes_nobody(status):
    """The member lives under its listed name, so a person has to say which of the two addresses is meant."""
    check = refused(status, [*listed(1, 2, 3), Listed("etcd-4", (url(40),))], policy=Policy())
    assert check.code == Failure.NAME_CONFLICT
    operation = "may live" if status.unknown_voters else "lives"
    assert check.message == f"etcd-4 is listed at {url(40)}, and member etcd-4 (4) {operation} at {url(4)}"


def test_one_member_that_is_listed_twice_is_a_refusal():
    """By its two peer URLs."""
    status = cluster(2, replace(voter(3), peer_urls=(url(3), url(30))))
    check = refused(status, [*listed(1, 2, 3), Listed("etcd-30", (url(30),))])
    assert (check.code, check.message) == (
        Failure.PEER_URL_CONFLICT,
        "etcd-3 and etcd-30 are both at the peer URLs of member etcd-3 (3)",
    )


def test_a_member_of_the_list_that_may_be_either_of_two_is_a_refusal():
    """As where its DNS name has the addresses of both. One of them would leave."""
    check = refused(cluster(3), [*listed(2), Listed("etcd-3", (url(1), url(3)))])
    assert (check.code, check.message) == (
        Failure.PEER_URL_CONFLICT,
        "etcd-3 is at the peer URLs of etcd-1 (1) and etcd-3 (3)",
    )


def test_another_name_is_a_remark():
    """A name is a label that the member published at its start."""
    told = verdict_named(
        "name", plan_changes(cluster(3), [*listed(1, 2), Listed("new", (url(3),))], LOOSE, prune=True).checks
    )
    assert (told.kind, told.message) == ("warn", "new is in the cluster as etcd-3 (3)")


@pytest.mark.parametrize("name", ["etcd-9", ""], ids=["started", "not started"])
@pytest.mark.parametrize("wanted", [listed(1, 2, 3), listed(1, 2, 3, 9)], ids=["not listed", "listed"])
def test_a_known_learner_stays_as_it_is(wanted, name):
    """A standby is neither removed nor promoted."""
    standby = learner(name, url=url(9))
    policy = LOOSE.model_copy(update={"known_learners": (standby.id,)})
    assert steps(cluster(3, standby), wanted, policy=policy) == []


def test_too_few_voters_are_refused_before_the_first_change():
    """`min_voters` is judged on the list, not at its last removal."""
    check = refused(cluster(5), listed(1, 6), policy=Policy())
    assert (check.code, check.message) == (Failure.TOO_FEW_VOTERS, "5 voters would become 2, and min_voters is 3")
    assert steps(cluster(5), listed(1, 2, 6), policy=Policy()) == ["replace etcd-6 3", "remove 4", "remove 5"]


def test_a_small_list_without_a_removal_is_no_refusal():
    """One voter may be replaced by one, and grow to two."""
    assert steps(cluster(1), listed(2), policy=Policy()) == ["replace etcd-2 1"]
    assert steps(cluster(1), listed(1, 2), policy=Policy()) == ["join etcd-2"]


def test_the_check_of_the_list_says_what_is_missing_and_what_stays():
    """For the first line of a plan."""
    told = verdict_named("list", plan_changes(cluster(3), listed(1, 4), LOOSE, prune=False).checks)
    assert told.message == (
        "1 of 2 members are as listed; not yet: etcd-4; not in the list, and left alone: etcd-2 (2), etcd-3 (3)"
    )
    assert (
        "and to leave"
        in verdict_named("list", plan_changes(cluster(3), listed(1, 4), LOOSE, prune=True).checks).message
    )


def ahead(status, *wanted):
    """What refuses the way to this list, before its first change."""
    members = tuple(DesiredMember(name=each.name, peer_urls=each.peer_urls) for each in wanted)
    request = ApplyRequest(cluster="prod", members=members, prune=True)
    way = plan_changes(status, request.members, LOOSE, prune=True)
    assert first_refusal(way.checks) is None, way.checks
    return [check.verdict.message for check in check_plan(status, way, request, LOOSE)]


def test_every_change_of_the_way_is_judged():
    """An apply would stop in its middle, for a reason that was there at its beginning."""
    assert ahead(cluster(3), *listed(4, 5, 6)) == []
    assert ahead(cluster(4, down=("2",)), *listed(1, 3, 4, 5)) == []
    [told] = ahead(cluster(3), *listed(1, 2, 3, 4), Listed("etcd-5", ("https://10.0.0.5:2380",)))
    assert told.startswith("etcd-5 joins: peer URL https://10.0.0.5:2380 is not http")


# ---- any cluster, any list ----


def after(status, step, wanted, number):
    """The cluster after this change: a new voter has the ID `number`."""
    members = [m for m in status.members if m.id != step.old]
    if step.operation != "remove":
        new = next(w for w in wanted if w.name == step.member)
        members = [m for m in members if set(m.peer_urls) != set(new.peer_urls)]
        members.append(Member(str(number), new.name, new.peer_urls, (), False))
    leader = status.leader if any(m.id == status.leader for m in members) else members[0].id
    down = {m.id for m in status.down_voters}
    statuses = {m.id: member_status(m.id, leader=leader, is_learner=m.is_learner) for m in members if m.id not in down}
    return replace(status, members=tuple(members), leader=leader, statuses=statuses)


@settings(deadline=None)  # the machine may be busy
@given(
    voters=st.integers(1, 7),
    kept=st.sets(st.integers(1, 7)),
    new=st.lists(st.integers(10, 16), unique=True, max_size=7),
    leader=st.integers(1, 7),
    down=st.sets(st.integers(1, 7), max_size=2),
)
def test_every_list_is_reached(voters, kept, new, leader, down):
    """
    One change after the other, looked at anew each time: to exactly the list, and the leader leaves last.

    There are never fewer voters than at the start or in the list. Only voters that are down leave without a successor:
    all of them but one, see `find_moves`.
    """
    leader = min(leader, voters)
    down = {n for n in down if n <= voters and n != leader}
    if voters - len(down) < quorum(voters):
        down = set()
    status = cluster(voters, down=tuple(map(str, down)), leader=str(leader))
    wanted = listed(*(n for n in range(1, voters + 1) if n in kept), *new)
    if not wanted:
        return
    fewest = min(voters - max(0, len(down - kept) - 1), len(wanted))
    left = []
    for number in range(100, 120):
        way = plan_changes(status, wanted, LOOSE, prune=True)
        if not way.steps:
            break
        step = way.steps[0]
        left.append(step.old)
        status = after(status, step, wanted, number)
        assert len(status.voters) >= fewest
    assert {(m.name, m.peer_urls) for m in status.members} == {(w.name, w.peer_urls) for w in wanted}
    gone = [old for old in left if old]
    assert str(leader) not in gone[:-1]
