"""Calls whose effect may still come: who may have them, and when they are settled."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

from status_builders import cluster, learner
from temporalio.testing import ActivityEnvironment

from activities.in_doubt import InDoubtActivities
from memberflow.membership.etcd_errors import Kind
from memberflow.membership.in_doubt import DRAIN_PERIOD, is_responsive, possible_recipients
from memberflow.messages.activity_io import InDoubtInput
from support.checks.etcd_errors import raises_etcd_error
from support.fake_etcd.cluster import CLUSTER_ID, FakeCluster
from support.fake_etcd.etcd import FakeEtcd


def ids(found):
    return [holder.id for holder in found]


def test_any_voter_that_was_heard_before_may_have_the_call():
    """Its receiver, or a later leader to which it was forwarded. A voter that was down then can't have led."""
    assert ids(possible_recipients(cluster(3, learner()), "1")) == ["1", "2", "3"]
    assert ids(possible_recipients(cluster(3, learner(), down=("3",)), "1")) == ["1", "2"]
    assert ids(possible_recipients(cluster(3, learner(), down=("3",)), "3")) == ["1", "2", "3"]
    assert ids(possible_recipients(cluster(3), "1", removed_id="3")) == ["1", "2"]


def test_who_follows_nobody_is_not_heard():
    """Without a leader it holds requests back until it knows one."""
    assert is_responsive("1", cluster(3))
    assert not is_responsive("1", cluster(3, leader=""))
    assert not is_responsive("1", cluster(3, down=("1",), leader="2"))


# ---- the wait ----

URL = "http://etcd-4:2380"


class Timed(FakeEtcd):
    """An etcd on which every look takes half a second; `script` holds what happens by then, in order."""

    def __init__(self, script):
        super().__init__(FakeCluster(3))
        self.script = script
        self.now = 0.0
        self.seen = super().check_status()
        self.commits = 0

    def connect(self, name):
        return self

    def pinned_to(self, cluster_id, also=()):
        assert cluster_id == CLUSTER_ID
        return self

    def check_status(self, avoid=(), *scope, **more):
        self.now += 0.5
        while self.script and self.script[0][0] <= self.now:
            self.script.pop(0)[1](self.cluster)
        return super().check_status(avoid, *scope, **more)

    def commit(self):
        super().commit()
        self.commits += 1


def frozen_with_an_add(*script):
    """A cluster whose leader is frozen with an add in its buffer, and the leader."""
    etcd = Timed(list(script))
    receiver = etcd.seen.leader
    etcd.cluster.freeze(receiver)
    with raises_etcd_error(Kind.DeadlineExceeded):
        etcd.add_learner((URL,), 1.0)
    return etcd, receiver


def settle(etcd, timeout=600.0, waited=0.0, found=None):
    """Runs the wait; who is left, and what its heartbeats say."""
    environment, beats = ActivityEnvironment(), []
    info = ActivityEnvironment.default_info()
    since = info.current_attempt_scheduled_time - timedelta(seconds=waited)
    environment.info = replace(info, scheduled_time=since)
    environment.on_heartbeat = lambda progress: beats.append(progress.reason)
    found = possible_recipients(etcd.seen, etcd.seen.leader) if found is None else found
    order = InDoubtInput("prod", CLUSTER_ID, found, timeout)
    left = environment.run(InDoubtActivities(etcd, clock=lambda: etcd.now).wait_for_in_doubt_requests, order)
    return ids(left), beats


def test_a_silent_receiver_is_waited_for():
    """Thawed, it sends the call on before it counts as heard."""
    etcd, receiver = frozen_with_an_add((1.5, lambda cluster: cluster.revive(receiver)))
    left, beats = settle(etcd)
    assert (left, [what for what, _ in etcd.cluster.applied]) == ([], ["add"])
    assert any(f"etcd-1 ({receiver})" in beat for beat in beats)


def test_a_receiver_without_the_call_is_heard_for_a_moment():
    """Then one more entry commits."""
    etcd = Timed([])
    assert (settle(etcd)[0], etcd.commits) == ([], 1)
    assert etcd.now >= DRAIN_PERIOD


def test_silence_within_the_moment_begins_it_anew():
    """A member that was thawed and frozen again has done nothing meanwhile."""
    etcd = Timed([])
    receiver = etcd.seen.leader
    etcd.script = [(1.5, lambda c: c.freeze(receiver)), (2.0, lambda c: c.revive(receiver))]
    assert not settle(etcd)[0]
    assert etcd.now >= 2.0 + DRAIN_PERIOD


def test_a_process_that_is_gone_took_its_buffer_along():
    """Nothing listens at the client URLs at which it had answered."""
    etcd, receiver = frozen_with_an_add((0.5, lambda cluster: cluster.kill(receiver)))
    found = [holder for holder in possible_recipients(etcd.seen, receiver) if holder.id == receiver]
    assert not settle(etcd, found=found)[0]
    assert etcd.now < DRAIN_PERIOD
    unknown = [replace(holder, urls=()) for holder in found]
    assert settle(etcd, timeout=0.5, found=unknown)[0] == [receiver]


def test_a_receiver_that_was_removed_is_not_waited_for():
    """Its messages are refused by all members."""
    etcd, receiver = frozen_with_an_add((0.5, lambda cluster: cluster.remove(receiver)))
    assert not settle(etcd)[0]


def test_after_end_timeout_the_members_are_left():
    """Also where no look succeeds: there is no quorum, so nobody knows who leads."""
    etcd, receiver = frozen_with_an_add()
    assert receiver in settle(etcd, waited=600.0)[0]
    for voter_id in [m.id for m in etcd.cluster.voters() if not m.frozen]:
        etcd.cluster.kill(voter_id)
    assert len(settle(etcd, waited=600.0)[0]) == 3
    assert etcd.commits == 0
