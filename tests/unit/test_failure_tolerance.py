"""What missing links between members mean: for the spare, for a vote and for an add."""

from __future__ import annotations

from dataclasses import replace

import pytest
from status_builders import NEW_ID, cluster, context, learner

from memberflow.membership.checks import check_peer_connectivity
from memberflow.membership.failure_tolerance import describe_disconnected_peers, failure_tolerance
from memberflow.membership.join_rules import evaluate_add, evaluate_promote
from memberflow.membership.policy import Policy
from memberflow.membership.removal_rules import evaluate_removal
from memberflow.membership.verdicts import Ready, Refuse, Wait


def apart(*pairs):
    """Links that are missing both ways, as "34" for the members 3 and 4."""
    return tuple(pair for a, b in pairs for pair in ((a, b), (b, a)))


@pytest.mark.parametrize(
    ("voters", "pairs", "left"),
    [
        (3, ("12",), 0),  # without 3, neither reaches a quorum
        (3, ("12", "13", "23"), -1),
        (4, ("24", "34"), 0),  # without 1
        (4, ("34",), 1),
        (5, ("45",), 2),
        (5, ("25", "35", "45"), 1),  # without 1 and another
        (9, ("89", "79", "69", "59", "49", "39", "29"), 3),
    ],
)
def test_a_voter_counts_for_what_it_can_do(voters, pairs, left):
    """Whichever voters die, one of the others must reach a quorum. One direction is enough for raft."""
    assert failure_tolerance(cluster(voters, disconnected=apart(*pairs))) == left
    assert failure_tolerance(cluster(voters, disconnected=apart(*pairs)[::2])) == max(0, (voters - 1) // 2)


def test_a_learner_that_reaches_the_leader_alone_gets_no_vote():
    """With its vote, the leader's death would end the writes. Somebody must open the port, so the stall clock runs."""
    status = cluster(3, learner(), disconnected=apart("29", "39"))
    told = "etcd-{0} and etcd-9 don't reach each other: open port 2380 between 10.0.0.{0} and 10.0.0.9, both ways"
    reason = "; ".join(told.format(number) for number in (2, 3))
    assert evaluate_promote(status, context(NEW_ID)) == Wait(reason, phase="caught up", stuck=True)


@pytest.mark.parametrize(
    "pairs",
    [
        ("39",),  # whoever dies, the other three are linked
        ("23", "29"),  # the voter that is replaced was no better
    ],
)
def test_a_missing_link_that_costs_no_spare_stops_no_vote(pairs):
    """It is a warning only."""
    status = cluster(3, learner(), disconnected=apart(*pairs))
    assert isinstance(evaluate_promote(status, context(NEW_ID)), Ready)
    assert [check.verdict.kind for check in check_peer_connectivity(status)] == ["warn"] * len(pairs)


def test_a_learner_that_no_voter_can_dial_gets_no_vote():
    """It dials them, so raft needs no more. But no snapshot would ever come to it. One voter is enough for that."""
    undialled = (("1", NEW_ID), ("2", NEW_ID), ("3", NEW_ID))
    verdict = evaluate_promote(cluster(3, learner(), disconnected=undialled), context(NEW_ID))
    assert isinstance(verdict, Wait)
    assert (verdict.stuck, "can't reach etcd-9 at http://" in verdict.message) == (True, True)
    assert isinstance(evaluate_promote(cluster(3, learner(), disconnected=undialled[1:]), context(NEW_ID)), Ready)


def test_a_dead_voter_is_the_reason_and_not_a_link():
    """Where a vote waits for a voter, nobody is sent to the firewall, and the stall clock rests."""
    status = cluster(3, learner(), down=["2", "3"], disconnected=apart("19"))
    verdict = evaluate_promote(status, context(NEW_ID))
    assert isinstance(verdict, Wait)
    assert not verdict.stuck


def test_the_voter_that_links_the_others_stays():
    """Without it, the others can't agree, though all of them live."""
    status = cluster(4, disconnected=apart("23", "24", "34"))
    verdict = evaluate_removal(status, context("1", Policy(min_voters=1)))
    assert isinstance(verdict, Refuse)
    assert "etcd-2 and etcd-3 don't reach each other" in verdict.message


def test_a_voter_whose_address_has_changed():
    """It dials the others and looks healthy, while etcd takes no add. The cure is a command."""
    status = cluster(3, disconnected=(("1", "2"), ("3", "2")))
    told = (
        "etcd-1 and etcd-3 can't reach etcd-2 at http://10.0.0.2:2380, where it is listed: open that port or, if its "
        "address has changed, `etcdctl member update 2 --peer-urls="
    )
    assert describe_disconnected_peers(status) == (f"{told}URL`",)
    # Where it answers clients elsewhere, that is its address.
    moved = replace(status.members[1], client_urls=("http://10.0.0.77:2379",))
    status = replace(status, members=(status.members[0], moved, status.members[2]))
    assert describe_disconnected_peers(status) == (f"{told}http://10.0.0.77:2380`",)
    old = {i: replace(own, version="3.5.9") for i, own in status.statuses.items()}  # it wants every voter
    reason = f"etcd refuses an add while {told}http://10.0.0.77:2380`"
    assert evaluate_add(replace(status, statuses=old), context()) == Wait(reason, stuck=True)


def test_a_firewall_of_one_voter_is_no_new_address():
    """The others still dial it where it is listed."""
    status = cluster(3, disconnected=(("1", "2"),))
    assert describe_disconnected_peers(status) == (
        "etcd-1 can't reach etcd-2 at http://10.0.0.2:2380, where it is listed: open that port for them",
    )


def test_links_that_are_not_known_are_told_once():
    """Such as with `--listen-client-http-urls`. They refuse nothing."""
    status = cluster(3, learner(), without_metrics=("1", "9"))
    assert isinstance(evaluate_promote(status, context(NEW_ID)), Ready)
    told = "whom etcd-1, etcd-9 reaches is not known, because `/metrics` can't be read at the client URL"
    assert [check.verdict.message for check in check_peer_connectivity(status)] == [told]


def test_two_voters_are_no_reason_for_a_vote_without_links():
    """The policy allows fewer voters. It does not ask for one that is of no use."""
    status = cluster(3, learner(), disconnected=apart("29", "39"))
    assert isinstance(evaluate_promote(status, context(NEW_ID, Policy(min_voters=1))), Wait)
