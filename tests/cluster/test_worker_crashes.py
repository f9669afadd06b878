"""No mutation is repeated when a worker is killed with SIGKILL, or frozen during a mutation and thawed later."""

from __future__ import annotations

import signal

from support.checks.postconditions import Baseline
from support.faults.crashes import restart_worker
from support.faults.join_faults import assert_snapshot_reported, behind_throttle
from support.harness.core import eventually, once
from support.harness.relay import Fault

# Seconds for a change to finish after its worker has been restarted, with a margin for slow machines.
RECOVERY_TIMEOUT = 90


def test_join_waits_for_worker_after_crash_in_preflight(harness):
    """The command reports that no worker is available, and the join resumes on the next one."""
    cluster = harness.cluster()
    before = Baseline(cluster)
    cluster.inject(Fault("Status", "pass", on_request=once(harness.worker.kill)))
    join = cluster.join(cluster.new_member())
    workflow_id = cluster.workflow_id(join.new)

    def retried_activities() -> list[str]:
        pending = harness.executions.pending(workflow_id) if harness.worker.process.exit_code() is not None else []
        return [a["activityType"]["name"] for a in pending if a.get("attempt", 1) > 1]

    try:
        assert eventually(retried_activities, "the first attempt to time out", 60) == ["run_preflight"]
        eventually(lambda: "no worker" in join.command.stderr_so_far(), "the command to report the missing worker")
    finally:
        harness.worker.start()
    join.start_member()
    result = join.wait(RECOVERY_TIMEOUT)
    assert result.code == 0, result
    assert result.json["outcome"] == "promoted", result
    assert cluster.counts() == (1, 1, 0)
    before.assert_joined(join.new)


def test_join_resumes_after_worker_crash_during_snapshot(harness):
    """The next worker resumes the wait, with the timers from the last heartbeat."""
    cluster = harness.cluster()
    before = Baseline(cluster)
    cluster.fill(20)
    join = cluster.join(behind_throttle(3_000_000)(cluster))
    assert_snapshot_reported(join)
    restart_worker(harness)
    result = join.wait(RECOVERY_TIMEOUT)
    assert result.code == 0, result
    assert result.json["outcome"] == "promoted", result
    assert result.json.get("verified") is True, result
    assert cluster.counts() == (1, 1, 0)
    before.assert_joined(join.new)


def test_thawed_worker_does_not_send_timed_out_mutation(harness):
    """The mutation times out in Temporal while its worker is frozen, and a second worker performs the step."""
    cluster = harness.cluster()
    before = Baseline(cluster)
    new = cluster.new_member()
    workflow_id = cluster.workflow_id(new)
    frozen, is_frozen = harness.worker, []
    cluster.cleanups.append(frozen.stop)

    def freeze():
        # Freeze the worker during the status check that precedes the mutation's request.
        if not is_frozen and "promote_learner" in harness.pending(workflow_id):
            is_frozen.append(True)
            frozen.process.send(signal.SIGSTOP)

    leader = cluster.relays[cluster.leader().name]
    leader.inject(Fault("MemberList", "pass", times=None, on_request=freeze))
    join = cluster.join(new, "--hold-before", "promote")
    join.start_member()
    eventually(lambda: harness.held(workflow_id), "the join to wait for approval")
    harness.resume(workflow_id)
    eventually(lambda: is_frozen, "the worker to freeze during the mutation")
    leader.faults.clear()
    harness.worker = harness.start_extra_worker()
    result = join.wait(90)
    assert result.code == 0, result
    assert result.json["outcome"] == "promoted", result
    log_offset = len(frozen.log_text())
    frozen.process.send(signal.SIGCONT)

    def unsent_log_lines():
        lines = frozen.log_text()[log_offset:].splitlines()
        return [line for line in lines if "request not sent" in line and "promote_learner" in line]

    eventually(unsent_log_lines, "the thawed worker to log the unsent request")
    assert cluster.counts() == (1, 1, 0)
    before.assert_joined(new)
