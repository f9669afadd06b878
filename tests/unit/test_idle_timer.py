"""What counts as progress for `memberflow_lock_idle_seconds`, with a fake clock."""

from __future__ import annotations

import pytest

from memberflow.membership.model.status import SyncProgress
from memberflow.membership.reasons.codes import Code
from memberflow.monitoring.gauges import IdleTimer
from memberflow.payloads.views import ChangeView

SYNCING = ChangeView("Add etcd-4 to prod", "sync")
PROMOTING = ChangeView("Add etcd-4 to prod", "promote")
HELD = ChangeView("Add etcd-4 to prod", "promote", held=True)


def wait(code, phase="unknown", **measurements):
    return SyncProgress("waiting", phase, code=code, **measurements)


def timer_at_zero(view, progress):
    timer = IdleTimer("run", now=0)
    timer.observe(0, view, progress)
    return timer


@pytest.mark.parametrize(
    "progress",
    [
        wait(Code.SNAPSHOT_SLOW, "receiving snapshot"),
        wait(Code.LEADER_UNRESPONSIVE),
        wait(Code.PROMOTION_UNSAFE, "caught up"),
        wait(Code.REQUEST_IN_DOUBT),
        wait(Code.STATUS_CHECK_FAILING, "replicating", match=100),
    ],
    ids=lambda progress: progress.code,
)
def test_wait_is_idle_although_its_stall_timer_stands_still(progress):
    timer = timer_at_zero(SYNCING, progress)
    assert timer.observe(1000, SYNCING, progress) == 1000


def test_retries_are_not_progress():
    timer = timer_at_zero(PROMOTING, None)
    retrying = ChangeView("Add etcd-4 to prod", "promote", wait_code=Code.RETRYING, attempts={"promote": 9})
    assert timer.observe(1000, retrying, None) == 1000


def test_new_stage_is_progress():
    timer = timer_at_zero(SYNCING, None)
    assert timer.observe(500, PROMOTING, None) == 0
    assert timer.observe(600, PROMOTING, None) == 100


def test_new_phase_is_progress_but_a_return_to_an_earlier_one_is_not():
    snapshot = wait(Code.RECEIVING_SNAPSHOT, "receiving snapshot")
    timer = timer_at_zero(SYNCING, snapshot)
    assert timer.observe(100, SYNCING, wait(Code.LEADER_UNRESPONSIVE)) == 0
    assert timer.observe(200, SYNCING, snapshot) == 100


def test_failed_query_is_not_progress():
    timer = timer_at_zero(PROMOTING, None)
    assert timer.observe(100, None, None) == 100
    assert timer.observe(200, PROMOTING, None) == 200


def test_catching_up_is_progress():
    timer = timer_at_zero(SYNCING, wait(Code.CATCHING_UP, "replicating", match=100))
    assert timer.observe(1000, SYNCING, wait(Code.CATCHING_UP, "replicating", match=200)) == 0


@pytest.mark.parametrize(
    ("code", "phase", "stalled_for"),
    [(Code.PROMOTION_UNSAFE, "caught up", 0), (Code.AWAITING_CLIENT_PORT, "replicating", 1000)],
)
def test_following_new_writes_is_not_progress(code, phase, stalled_for):
    timer = timer_at_zero(SYNCING, wait(code, phase, match=100))
    assert timer.observe(1000, SYNCING, wait(code, phase, match=200, idle=stalled_for)) == 1000


def test_wait_for_approval_is_not_idle():
    timer = timer_at_zero(HELD, None)
    assert timer.observe(1000, HELD, None) == 0
    assert timer.observe(1005, PROMOTING, None) == 5
