"""The same suite for what a removal needs of the port `Etcd`: leadership moves, members go, data is saved."""

from __future__ import annotations

import time
from contextlib import nullcontext

import pytest
from backends import DEADLINE, add, add_started

from memberflow.membership.errors import ClusterUnreachable
from memberflow.membership.etcd_errors import EtcdError, Kind
from memberflow.membership.in_doubt import DRAIN_PERIOD, is_responsive
from memberflow.membership.model import Alarm
from support.checks.etcd_errors import raises_etcd_error
from support.harness.core import eventually


def follower(backend):
    """A voter that doesn't lead."""
    status = backend.etcd.check_status()
    return next(m for m in status.voters if m.id != status.leader)


def dead_follower(backend):
    """One that the leader knows to be gone: until then it takes changes that it would refuse."""
    member = follower(backend)
    backend.kill(member.id)
    eventually(lambda: _refuses_adds(backend), "etcd to notice that a member is down")
    return member


def _refuses_adds(backend):
    try:
        backend.etcd.check_status()
        backend.etcd.remove(add(backend).id, DEADLINE)
    except EtcdError as error:
        if error.kind in (Kind.Unhealthy, Kind.MemberExist):  # within a second, the same URL makes the same ID
            return error.kind is Kind.Unhealthy
        raise
    return False


def agreed(backend):
    """A look in which everybody follows one leader; None while they don't."""
    try:
        status = backend.etcd.check_status()
    except ClusterUnreachable:
        return None
    return status if status.leader and len(status.live_voters) == len(status.voters) else None


# ---- a receiver that freezes ----


def test_a_frozen_receiver_keeps_its_call(backend):
    """Neither its caller's time-out nor an entry that commits at the next leader ends the call: its thaw does."""
    receiver, target = backend.etcd.check_status().leader, follower(backend)
    backend.ignore_cancellation("MemberRemove")
    backend.freeze(receiver)
    with raises_etcd_error(Kind.DeadlineExceeded):
        backend.etcd.remove(target.id, 2.0)
    eventually(lambda: leads_now(backend) not in ("", receiver), "another leader")
    backend.etcd.commit()
    assert target.id in {m.id for m in backend.etcd.members()}
    backend.thaw(receiver)
    # The call comes now, or is refused. Heard for a while, the receiver has it no more.
    since = time.monotonic()
    eventually(lambda: heard_since(backend, receiver, since), "the receiver to be heard")
    backend.etcd.commit()
    came = target.id not in {m.id for m in backend.etcd.members()}
    backend.etcd.check_status()
    with raises_etcd_error(Kind.MemberNotFound) if came else nullcontext():
        backend.etcd.remove(target.id, DEADLINE)
    eventually(lambda: leads_now(backend) not in ("", target.id), "a leader that stays")  # the target may have led
    assert target.id not in {m.id for m in backend.etcd.members()}


def leads_now(backend):
    """The leader's ID, empty while there is none."""
    try:
        return backend.etcd.check_status().leader
    except ClusterUnreachable:
        return ""


def heard_since(backend, member_id, since):
    """Whether the member has answered and followed the leader for as long as a call needs to be settled."""
    status = agreed_by(backend, member_id)
    return status is not None and time.monotonic() - since >= DRAIN_PERIOD


def agreed_by(backend, member_id):
    """A look in which this member follows a leader, or None."""
    try:
        status = backend.etcd.check_status()
    except ClusterUnreachable:
        return None
    return status if is_responsive(member_id, status) else None


# ---- leadership ----


def led_anew(backend, before):
    """
    A look that shows a leader of a later term.

    `Status` names a new leader at once, and its term when the member has applied an entry of it (setTerm in
    server/etcdserver/server.go).
    """
    return eventually(
        lambda: (seen := agreed(backend)) and seen.term > before.term and seen, "a leader of a later term"
    )


def test_leadership_moves_to_a_voter(backend):
    """To the one that was named, in a later term; the members stay."""
    before, heir = backend.etcd.check_status(), follower(backend)
    backend.etcd.move_leader(heir.id, DEADLINE)
    after = led_anew(backend, before)
    assert after.leader == heir.id
    assert before.members == after.members


def test_leadership_never_moves_to_a_learner(backend):
    """However well it has caught up."""
    member = add_started(backend)
    leader = backend.etcd.check_status().leader
    with raises_etcd_error(Kind.BadLeaderTransferee):
        backend.etcd.move_leader(member.id, DEADLINE)
    assert leader == backend.etcd.check_status().leader


def test_leadership_never_moves_to_nobody(backend):
    """An ID that no member has."""
    leader = backend.etcd.check_status().leader
    with raises_etcd_error(Kind.BadLeaderTransferee):
        backend.etcd.move_leader("abc", DEADLINE)
    assert leader == backend.etcd.check_status().leader


def test_leadership_that_is_there_already_stays(backend):
    """Moving it to its holder is no error, and no election."""
    before = backend.etcd.check_status()
    backend.etcd.move_leader(before.leader, DEADLINE)
    after = backend.etcd.check_status()
    assert (before.leader, before.term) == (after.leader, after.term)


def test_leadership_that_a_dead_voter_should_take(backend):
    """Nobody can tell at once: a time-out, and somebody leads afterwards."""
    dead = dead_follower(backend)
    with raises_etcd_error():
        backend.etcd.move_leader(dead.id, 1.0)
    status = eventually(lambda: (seen := _looked(backend)) and seen.leader and seen, "a leader")
    assert status.leader != dead.id


def _looked(backend):
    try:
        return backend.etcd.check_status()
    except ClusterUnreachable:
        return None


# ---- removals ----


def test_an_alarm_outlives_its_member(backend):
    """No write goes through until somebody lifts it. Lifted twice is no error."""
    member = add_started(backend)
    backend.fill(member.id)
    backend.etcd.remove(member.id, DEADLINE)
    status = backend.etcd.check_status()
    assert status.alarms == (Alarm(member.id, "NOSPACE"),)
    for _ in range(2):
        backend.etcd.disarm(member.id, DEADLINE)
        assert backend.etcd.check_status().alarms == ()


def test_a_voter_leaves(backend):
    """The others agree, and lead on."""
    member = follower(backend)
    backend.etcd.remove(member.id, DEADLINE)
    assert member.id not in {m.id for m in backend.etcd.members()}
    status = eventually(lambda: agreed(backend), "agreement")
    assert len(status.voters) == 2
    assert status.list_conflicts == ()
    with raises_etcd_error(Kind.MemberNotFound):
        backend.etcd.remove(member.id, DEADLINE)


def test_the_leader_leaves(backend):
    """It may take the answer with it; another one leads then."""
    status = backend.etcd.check_status()
    try:
        backend.etcd.remove(status.leader, DEADLINE)
    except EtcdError as error:
        if error.applied != "maybe":
            raise
    after = led_anew(backend, status)
    assert status.leader not in {m.id for m in after.members}
    assert {m.id for m in status.members} - {status.leader} == {m.id for m in after.voters}
    assert after.leader in {m.id for m in after.voters}


def test_a_healthy_voter_beside_a_dead_one_must_stay(backend):
    """Neither a follower nor the leader may go then; the dead one may."""
    dead = dead_follower(backend)
    status = backend.etcd.check_status()
    for member in status.voters:
        if member.id != dead.id:
            with raises_etcd_error(Kind.Unhealthy):
                backend.etcd.remove(member.id, DEADLINE)
    assert status.members == backend.etcd.members()
    backend.etcd.remove(dead.id, DEADLINE)
    assert {m.id for m in status.members} - {dead.id} == {m.id for m in backend.etcd.members()}


def test_a_learner_may_go_beside_a_dead_voter(backend):
    """It never counted."""
    member = add_started(backend)
    backend.kill(follower(backend).id)
    backend.etcd.remove(member.id, DEADLINE)
    assert member.id not in {m.id for m in backend.etcd.members()}


@pytest.mark.voters(2)
def test_two_voters_become_one(backend):
    """While both live."""
    member = follower(backend)
    backend.etcd.remove(member.id, DEADLINE)
    assert [m.id for m in backend.etcd.members()] == [backend.etcd.check_status().leader]


@pytest.mark.voters(1)
def test_the_last_voter_must_stay(backend):
    """Nor is a learner another voter."""
    [member] = backend.etcd.check_status().voters
    with raises_etcd_error(Kind.MemberNotEnoughStarted):
        backend.etcd.remove(member.id, DEADLINE)
    add_started(backend)
    with raises_etcd_error(Kind.MemberNotEnoughStarted):
        backend.etcd.remove(member.id, DEADLINE)
