"""A worker killed with kill -9, or frozen inside an act and thawed: nothing happens twice."""

from __future__ import annotations

import signal

from support.checks.postconditions import Baseline
from support.faults.crashes import restart_worker
from support.faults.join_faults import assert_snapshot_reported, behind_throttle
from support.harness.core import eventually, once
from support.harness.relay import Fault

# Seconds within which a change goes on after its worker was killed and started again, on a slow machine too.
GOES_ON_WITHIN = 90


def test_killed_in_the_first_look_with_no_other_at_hand(harness):
    """The join waits for a worker, visibly, for as long as there is none, and goes on with the next one."""
    cluster = harness.cluster()
    before = Baseline(cluster)
    cluster.inject(Fault("Status", "pass", on_request=once(harness.worker.kill)))
    join = cluster.join(cluster.new_member())
    workflow_id = cluster.workflow_id(join.new)

    def given_up() -> list[str]:
        pending = harness.executions.pending(workflow_id) if harness.worker.process.exit_code() is not None else []
        return [a["activityType"]["name"] for a in pending if a.get("attempt", 1) > 1]

    try:
        assert eventually(given_up, "the first attempt to be given up", 60) == ["run_preflight"]
        eventually(lambda: "no worker" in join.command.stderr_so_far(), "the command to say so")
    finally:
        harness.worker.start()
    join.start_member()
    end = join.wait(GOES_ON_WITHIN)
    assert (end.code, end.json["outcome"]) == (0, "promoted"), end
    assert cluster.counts() == (1, 1, 0)
    before.assert_joined(join.new)


def test_killed_while_the_member_receives_a_snapshot(harness):
    """The next worker finds the join where it was, with the clocks of its last heartbeat."""
    cluster = harness.cluster()
    before = Baseline(cluster)
    cluster.fill(20)
    join = cluster.join(behind_throttle(3_000_000)(cluster))
    assert_snapshot_reported(join)
    restart_worker(harness)
    end = join.wait(GOES_ON_WITHIN)
    assert (end.code, end.json["outcome"], end.json.get("verified")) == (0, "promoted", True), end
    assert cluster.counts() == (1, 1, 0)
    before.assert_joined(join.new)


def test_frozen_inside_an_act_sends_nothing_when_thawed(harness):
    """Temporal has given the act up while its worker was frozen; a second worker does the work."""
    cluster = harness.cluster()
    before = Baseline(cluster)
    new = cluster.new_member()
    workflow_id = cluster.workflow_id(new)
    frozen, is_frozen = harness.worker, []
    cluster.cleanups.append(frozen.stop)

    def freeze():
        # The act's own last look is under way: its answer finds nobody.
        if not is_frozen and "promote_learner" in harness.pending(workflow_id):
            is_frozen.append(True)
            frozen.process.send(signal.SIGSTOP)

    leader = cluster.relays[cluster.leader().name]
    leader.inject(Fault("MemberList", "pass", times=None, on_request=freeze))
    join = cluster.join(new, "--hold-before", "promote")
    join.start_member()
    eventually(lambda: harness.held(workflow_id), "the join to be held")
    harness.resume(workflow_id)
    eventually(lambda: is_frozen, "the act, in the worker that freezes")
    leader.faults.clear()
    harness.worker = harness.start_extra_worker()
    end = join.wait(90)
    assert (end.code, end.json["outcome"]) == (0, "promoted"), end
    told = len(frozen.log_text())
    frozen.process.send(signal.SIGCONT)

    def reported():
        lines = frozen.log_text()[told:].splitlines()
        return [line for line in lines if "nothing was sent" in line and "promote_learner" in line]

    eventually(reported, "the thawed act's report")
    assert cluster.counts() == (1, 1, 0)
    before.assert_joined(new)
