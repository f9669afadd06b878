"""Tests for in-doubt requests: which members may hold one, and when it can no longer take effect."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

from status_builders import cluster, learner
from temporalio.testing import ActivityEnvironment

from activities.in_doubt import InDoubtActivities
from memberflow.membership.in_doubt import DRAIN_PERIOD, is_responsive, possible_recipients
from memberflow.membership.reasons.etcd_errors import Kind
from memberflow.payloads.activity_io import InDoubtInput
from support.checks.etcd_errors import raises_etcd_error
from support.fake_etcd.cluster import CLUSTER_ID, FakeCluster
from support.fake_etcd.etcd import FakeEtcd


def ids(recipients):
    return [candidate.id for candidate in recipients]


def test_any_previously_responsive_voter_may_hold_request():
    """The recipient may have forwarded it to a later leader. A voter that was down cannot have been that leader."""
    assert ids(possible_recipients(cluster(3, learner()), "1")) == ["1", "2", "3"]
    assert ids(possible_recipients(cluster(3, learner(), down=("3",)), "1")) == ["1", "2"]
    assert ids(possible_recipients(cluster(3, learner(), down=("3",)), "3")) == ["1", "2", "3"]
    assert ids(possible_recipients(cluster(3), "1", removed_id="3")) == ["1", "2"]


def test_member_without_leader_is_not_responsive():
    """It holds requests back until it knows a leader."""
    assert is_responsive("1", cluster(3))
    assert not is_responsive("1", cluster(3, leader=""))
    assert not is_responsive("1", cluster(3, down=("1",), leader="2"))


# ---- The wait_for_in_doubt_requests activity ----

URL = "http://etcd-4:2380"


class ScriptedEtcd(FakeEtcd):
    """A fake etcd whose status checks each take 0.5s. `script` lists (time, action) pairs in order."""

    def __init__(self, script):
        super().__init__(FakeCluster(3))
        self.script = script
        self.now = 0.0
        self.initial_status = super().check_status()
        self.commits = 0

    def connect(self, name):
        return self

    def pinned_to(self, cluster_id, extra_endpoints=()):
        assert cluster_id == CLUSTER_ID
        return self

    def check_status(self, avoid=(), *scope, **kwargs):
        self.now += 0.5
        while self.script and self.script[0][0] <= self.now:
            self.script.pop(0)[1](self.cluster)
        return super().check_status(avoid, *scope, **kwargs)

    def commit(self):
        super().commit()
        self.commits += 1


def freeze_leader_with_pending_add(*script):
    """Return a cluster whose leader is frozen with an add request in its buffer, and the leader's ID."""
    etcd = ScriptedEtcd(list(script))
    recipient = etcd.initial_status.leader
    etcd.cluster.freeze(recipient)
    with raises_etcd_error(Kind.DeadlineExceeded):
        etcd.add_learner((URL,), 1.0)
    return etcd, recipient


def run_wait(etcd, timeout=600.0, waited=0.0, recipients=None):
    """Run the activity, and return the IDs of the remaining recipients and the reasons in its heartbeats."""
    environment, heartbeats = ActivityEnvironment(), []
    info = ActivityEnvironment.default_info()
    since = info.current_attempt_scheduled_time - timedelta(seconds=waited)
    environment.info = replace(info, scheduled_time=since)
    environment.on_heartbeat = lambda progress: heartbeats.append(progress.reason)
    recipients = (
        possible_recipients(etcd.initial_status, etcd.initial_status.leader) if recipients is None else recipients
    )
    activity_input = InDoubtInput("prod", CLUSTER_ID, recipients, timeout)
    remaining = environment.run(
        InDoubtActivities(etcd, clock=lambda: etcd.now).wait_for_in_doubt_requests, activity_input
    )
    return ids(remaining), heartbeats


def test_waits_for_unresponsive_recipient():
    """Once thawed, the recipient forwards the request before it counts as drained."""
    etcd, recipient = freeze_leader_with_pending_add((1.5, lambda cluster: cluster.revive(recipient)))
    remaining, heartbeats = run_wait(etcd)
    assert remaining == []
    assert [method for method, _ in etcd.cluster.applied] == ["add"]
    assert any(f"etcd-1 ({recipient})" in heartbeat for heartbeat in heartbeats)


def test_responsive_recipients_are_observed_for_drain_period():
    """One more entry is committed afterward."""
    etcd = ScriptedEtcd([])
    assert run_wait(etcd)[0] == []
    assert etcd.commits == 1
    assert etcd.now >= DRAIN_PERIOD


def test_drain_period_restarts_if_recipient_freezes_again():
    etcd = ScriptedEtcd([])
    recipient = etcd.initial_status.leader
    etcd.script = [(1.5, lambda c: c.freeze(recipient)), (2.0, lambda c: c.revive(recipient))]
    assert not run_wait(etcd)[0]
    assert etcd.now >= 2.0 + DRAIN_PERIOD


def test_exited_recipient_no_longer_holds_request():
    """The process is known to have exited if its client URLs refuse connections."""
    etcd, recipient = freeze_leader_with_pending_add((0.5, lambda cluster: cluster.kill(recipient)))
    recipients = [
        candidate for candidate in possible_recipients(etcd.initial_status, recipient) if candidate.id == recipient
    ]
    assert not run_wait(etcd, recipients=recipients)[0]
    assert etcd.now < DRAIN_PERIOD
    without_urls = [replace(candidate, urls=()) for candidate in recipients]
    assert run_wait(etcd, timeout=0.5, recipients=without_urls)[0] == [recipient]


def test_removed_recipient_is_not_waited_for():
    """All members reject its messages."""
    etcd, recipient = freeze_leader_with_pending_add((0.5, lambda cluster: cluster.remove(recipient)))
    assert not run_wait(etcd)[0]


def test_remaining_recipients_are_returned_after_timeout():
    """This also holds if every status check fails because quorum is lost."""
    etcd, recipient = freeze_leader_with_pending_add()
    assert recipient in run_wait(etcd, waited=600.0)[0]
    for voter_id in [m.id for m in etcd.cluster.voters() if not m.frozen]:
        etcd.cluster.kill(voter_id)
    assert len(run_wait(etcd, waited=600.0)[0]) == 3
    assert etcd.commits == 0
