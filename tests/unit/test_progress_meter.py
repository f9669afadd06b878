"""How far a sync is, how long it has stood still; the times are the test's own."""

from __future__ import annotations

from dataclasses import replace

from status_builders import NEW_ID, cluster, learner, member_status

from activities.progress_meter import ProgressMeter
from memberflow.membership.model import RaftProgress, SyncProgress
from memberflow.membership.verdicts import Wait

LEADER = RaftProgress(1000, "StateReplicate")


def at(match: int, state: str = "StateReplicate", *, down=()):
    """A look in which the learner's log has come this far."""
    status = cluster(3, learner(), down=down)
    return replace(status, progress={**status.progress, "1": LEADER, NEW_ID: RaftProgress(match, state)})


def behind(phase="replicating"):
    return Wait("behind", phase=phase)


def test_percent_is_the_number_that_the_server_divides():
    """Match over the leader's match."""
    progress = ProgressMeter(0).observe(1, at(250), NEW_ID, behind())
    assert (progress.percent, progress.match, progress.target) == (25.0, 250, 1000)


def test_eta_follows_the_speed():
    """100 entries a second, 500 to go."""
    meter = ProgressMeter(0)
    for second in range(6):
        progress = meter.observe(second, at(second * 100), NEW_ID, behind())
    assert progress.eta == 5.0


def test_a_snapshot_has_no_percent_and_never_stalls():
    """Nobody outside sees its bytes: time and size are all there is to tell."""
    meter = ProgressMeter(0)
    for second in range(0, 1000, 100):
        progress = meter.observe(second, at(0, "StateSnapshot", down=(NEW_ID,)), NEW_ID, behind("receiving snapshot"))
    assert (progress.percent, progress.eta, progress.elapsed, progress.idle) == (None, None, 900.0, 0.0)
    assert progress.snapshot_size == 1


def test_the_stall_clock_counts_only_what_could_be_seen():
    """Blind looks and snapshots rest it; movement sets it back."""
    meter = ProgressMeter(0)
    assert meter.observe(10, at(100), NEW_ID, behind()).idle == 0
    assert meter.observe(15, at(100), NEW_ID, behind()).idle == 5
    assert meter.record_failed_check(100, "cannot look").idle == 5
    assert meter.observe(103, at(100), NEW_ID, behind()).idle == 8
    assert meter.observe(104, at(101), NEW_ID, behind()).idle == 0


def test_a_new_attempt_goes_on_with_the_old_clocks():
    """Its worker died; the time between the attempts is nobody's."""
    meter = ProgressMeter(1000, SyncProgress("behind", "replicating", elapsed=60, idle=20, match=100))
    progress = meter.observe(1005, at(100), NEW_ID, behind())
    assert (progress.elapsed, progress.idle) == (65.0, 25.0)


def test_without_debug_vars_the_applied_index_tells():
    """The learner's own, against the leader's."""
    status = cluster(3, learner(), progress={})
    status = replace(status, statuses={**status.statuses, NEW_ID: member_status(NEW_ID, index=400, is_learner=True)})
    assert ProgressMeter(0).observe(1, status, NEW_ID, behind()).percent == 40.0
