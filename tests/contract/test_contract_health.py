"""The health check behaves the same on the fake etcd and on real etcd."""

from __future__ import annotations

from backends import add_started

from memberflow.membership.model.status import FAILED_STATES, State
from support.harness.core import eventually


def check_health(backend, learner_id: str = ""):
    return backend.etcd.with_health(backend.etcd.check_status(), learner_id)


def test_only_the_health_check_reveals_a_hung_disk(backend):
    healthy = check_health(backend)
    assert healthy.health.stalled == ()
    assert healthy.diverged == set()
    assert len(healthy.revisions) == 3
    follower = next(m for m in healthy.voters if m.id != healthy.leader)
    with backend.hung_disk(follower.id):
        status = backend.etcd.check_status()
        assert status.state(follower) is State.UNCHECKED
        status = backend.etcd.with_health(status)
        assert status.voters_in(*FAILED_STATES) == (follower,)
        assert status.state(follower) == State.STALLED
    eventually(lambda: len(check_health(backend).voters_in(State.HEALTHY)) == 3, "the voter to recover")


def test_learner_with_hung_disk_is_stalled(backend):
    learner = add_started(backend)
    status = check_health(backend, learner.id)
    assert status.state(learner) == State.HEALTHY
    assert status.health.revision_conflicts == ()
    with backend.hung_disk(learner.id):
        assert backend.etcd.with_health(status, learner.id).health.stalled == (learner.id,)


def test_divergence_is_found_while_an_alarm_is_active(backend):
    status = backend.etcd.check_status()
    odd = next(m for m in status.voters if m.id != status.leader)
    backend.diverge(odd.id)
    backend.fill(status.leader)
    eventually(lambda: odd.id in backend.etcd.check_status().readers, "the member to respond")
    status = check_health(backend)
    assert status.diverged == {odd.id}
    assert status.health.stalled == ()
