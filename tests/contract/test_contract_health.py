"""The health check behaves the same on the fake etcd and on real etcd."""

from __future__ import annotations

from backends import add_started

from support.harness.core import eventually


def check_health(backend, learner_id: str = ""):
    return backend.etcd.with_health(backend.etcd.check_status(), learner_id)


def test_only_the_health_check_reveals_a_hung_disk(backend):
    healthy = check_health(backend)
    assert (healthy.stalled, healthy.diverged, len(healthy.revisions)) == ((), set(), 3)
    follower = next(m for m in healthy.voters if m.id != healthy.leader)
    with backend.hung_disk(follower.id):
        status = backend.etcd.check_status()
        assert follower in status.live_voters
        status = backend.etcd.with_health(status)
        assert (status.stalled, status.diverged, status.down_voters) == ((follower.id,), set(), ())
        assert follower not in status.live_voters
    eventually(lambda: len(check_health(backend).live_voters) == 3, "the voter to recover")


def test_learner_with_hung_disk_is_stalled(backend):
    learner = add_started(backend)
    status = check_health(backend, learner.id)
    assert (status.stalled, status.revision_conflicts, learner.id in status.revisions) == ((), (), True)
    with backend.hung_disk(learner.id):
        assert backend.etcd.with_health(status, learner.id).stalled == (learner.id,)


def test_divergence_is_found_while_an_alarm_is_active(backend):
    status = backend.etcd.check_status()
    odd = next(m for m in status.voters if m.id != status.leader)
    backend.diverge(odd.id)
    backend.fill(status.leader)
    eventually(lambda: odd.id in backend.etcd.check_status().readers, "the member to respond")
    status = check_health(backend)
    assert (status.diverged, status.stalled) == ({odd.id}, ())
