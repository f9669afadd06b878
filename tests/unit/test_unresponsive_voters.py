"""Voters that do not answer: the leader's acknowledged entries tell whether they live."""

from __future__ import annotations

import time
from dataclasses import replace

import pytest
from status_builders import cluster

from memberflow.cli.status import summarize_health
from memberflow.etcd import client
from memberflow.etcd.client import classify_unresponsive_voters
from memberflow.membership.etcd_errors import EtcdError, Kind
from memberflow.membership.model import Member, RaftProgress
from memberflow.membership.verdicts import describe_unresponsive_voter


class Raft:
    """A leader's view, and the followers that acknowledge its entries."""

    def __init__(self, *alive: str, states=None) -> None:
        self.alive = alive
        self.match = dict.fromkeys("123", 1000)
        self.states = {**dict.fromkeys("123", "StateReplicate"), **(states or {})}
        self.commits = 0

    def progress(self) -> dict[str, RaftProgress]:
        return {i: RaftProgress(self.match[i], self.states[i]) for i in "123"}

    def commit(self) -> None:
        self.commits += 1
        for member in self.alive:
            self.match[member] += 1


def heard(raft, status=None, seconds=5.0, **changes):
    """The voters that live, and those that may live."""
    status = replace(status or cluster(3, down=("3",)), **{"progress": raft.progress(), **changes})
    seen = classify_unresponsive_voters(status, raft.progress, raft.commit, time.monotonic() + seconds)
    return seen.up_via_leader, seen.unknown_voters


def test_a_voter_whose_log_moves_lives():
    """One entry, and its acknowledgement, after the question."""
    raft = Raft("1", "2", "3")
    assert (heard(raft), raft.commits) == ((("3",), ()), 1)


def test_a_voter_that_froze_is_down(monkeypatch):
    """Raft still replicates to it, and its log stands still."""
    monkeypatch.setattr(client, "ACK_TIMEOUT", 0.05)
    assert heard(Raft("1", "2")) == ((), ())


def test_a_voter_whose_connection_broke_is_down_at_once():
    """The leader's own word is enough, so that a dead voter costs no entry at each look."""
    raft = Raft("1", "2", states={"3": "StateProbe"})
    assert (heard(raft), raft.commits) == (((), ()), 0)


def test_without_the_leaders_word_nothing_is_known():
    """Its page cannot be read, it does not commit, no time is left."""
    raft, gone = Raft("1", "2", "3"), Raft("1", "2", "3")

    def fails() -> None:
        raise EtcdError(Kind.Unreachable, "it is gone")

    gone.commit = fails
    assert heard(raft, progress={}) == ((), ("3",))
    assert heard(gone) == ((), ("3",))
    assert heard(Raft("1", "2"), seconds=0.05) == ((), ("3",))


def test_a_leader_out_of_reach_lives():
    """Another voter's linearizable list went through it. Without such a list nothing is known."""
    status = cluster(3, down=("1",))
    assert heard(Raft("1", "2"), status, progress={}) == (("1",), ())
    assert heard(Raft("1", "2"), status, progress={}, readers=()) == ((), ("1",))


def test_nothing_is_asked_where_every_voter_answers():
    """And nothing is concluded without a leader."""
    raft = Raft("1", "2", "3")
    for status in (cluster(3), replace(cluster(3, down=("3",)), leader="")):
        assert heard(raft, status) == ((), ())
    assert raft.commits == 0


@pytest.mark.parametrize(
    ("status", "told"),
    [
        (cluster(3), "One may die."),
        (cluster(3, down=("3",)), "One is down: none more may die."),
        (cluster(3, down=("2", "3"), up_via_leader=("2",), unknown_voters=("3",)), "Two do not answer: none may die."),
        (cluster(5, down=("4", "5"), unknown_voters=("5",)), "One is down and one does not answer: none more may die."),
    ],
)
def test_the_first_line_counts_every_voter_that_is_silent(status, told):
    """Whoever reads no further must not take the cluster for a healthy one."""
    assert summarize_health(status).endswith(f", etcd 3.7.1. {told}")


UNSTARTED = Member("b", "", ("http://10.0.0.9:2380",), (), is_learner=False)


@pytest.mark.parametrize(
    ("status", "told"),
    [
        (
            cluster(3, down=("3",)),
            "etcd-3 does not answer: DeadlineExceeded. Start it again, or `memberflow replace prod",
        ),
        (cluster(3, down=("3",), up_via_leader=("3",)), "etcd-3 does not answer: DeadlineExceeded"),
        (
            cluster(2, UNSTARTED),
            "b was added as a voter, and never started: `memberflow join prod NAME --peer-url http",
        ),
    ],
)
def test_what_a_person_reads_of_a_silent_voter(status, told):
    """Where it is down, with the next command. One that lives needs none."""
    text = describe_unresponsive_voter("prod", status, status.voters[-1])
    assert text.startswith(told)
    assert ("memberflow" in text) == ("memberflow" in told)
