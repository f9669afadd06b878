"""Members whose database is blocked. They acknowledge entries, and stop doing so at the next membership change."""

from __future__ import annotations

import re
import shlex
import signal
import subprocess
from contextlib import ExitStack
from threading import Event

from memberflow.membership.reasons.codes import Code
from support.checks.member_states import states, states_in, status_json, warning
from support.faults.disks import defragmenting, hung_disk, make_leader
from support.harness.core import eventually, follower
from support.harness.relay import Fault


def assert_replaced(replacement) -> None:
    replacement.start_member()
    result = replacement.wait()
    assert result.code == 0, result
    assert result.json["outcome"] == "replaced", result


def test_replacement_of_dead_voter_waits_for_defragmentation(harness):
    cluster = harness.cluster(fresh=True)
    leader, dead, busy = sorted(cluster.members, key=lambda m: m.peer_url)
    make_leader(cluster, leader)
    new = cluster.new_member()
    with defragmenting(cluster, busy):
        status = status_json(harness, cluster)
        assert states_in(status)[busy.name] == "defragmenting"
        assert status["failure_tolerance"] == 0
        assert "replace" not in warning(status, Code.MEMBER_STALLED)["hint"]
        plan = cluster.replace(busy.name, new, "--dry-run").wait()
        assert [c["reason"].split(",")[0] for c in plan.json["checks"] if c["name"] == "order"] == ["add-first"], plan

        dead.kill()
        replacement, workflow_id = cluster.replace(dead.name, new), cluster.workflow_id(new, "replace")
        eventually(lambda: Code.MEMBER_STALLED in harness.wait_codes(workflow_id) or cluster.changes(), "the wait", 60)
        assert cluster.changes() == []
        assert cluster.accepts_writes() is True
        assert f"{busy.name} applies no entries (its database is blocked by a defragmentation)" in harness.waiting_for(
            workflow_id
        )
    assert_replaced(replacement)


def test_wait_for_blocked_leader_names_the_way_out(harness):
    cluster = harness.cluster(fresh=True)
    leader = min(cluster.members, key=lambda m: m.peer_url)  # a new member reads the member list from this one
    make_leader(cluster, leader)
    new = cluster.new_member()
    with defragmenting(cluster, leader):
        replacement, workflow_id = cluster.replace(leader.name, new), cluster.workflow_id(new, "replace")
        harness.wait_for_code(workflow_id, Code.LEADER_UNRESPONSIVE)
        message = harness.view(workflow_id)["waiting_for"]
        assert "its database is blocked" in message
        subprocess.run(shlex.split(re.search(r"`(curl .*?)`", message)[1]), check=True, timeout=30)
        harness.wait_for_code(workflow_id, Code.MEMBER_STALLED)
        assert "outdated member list" in harness.waiting_for(workflow_id)
        [change] = harness.run("status", cluster.name, "--json").json["changes"]
        assert f"stop etcd on {leader.name}" in change["hint"]
        leader.process.send(signal.SIGKILL)
    assert_replaced(replacement)
    assert cluster.accepted_methods() == ["MemberRemove", "MemberAdd", "MemberPromote"]


def test_order_is_chosen_again_if_old_member_recovers_after_preflight(harness):
    cluster = harness.cluster(fresh=True)
    old, new = follower(cluster), cluster.new_member()
    workflow_id = cluster.workflow_id(new, "replace")
    has_recovered = Event()
    with ExitStack() as fault:
        fault.enter_context(hung_disk(old))
        eventually(lambda: states(harness, cluster)[old.name] != "healthy", "the disk to stall the voter")

        def recover_after_preflight() -> None:
            if harness.stage(workflow_id) == "remove":
                fault.close()
                has_recovered.set()

        cluster.relays[old.name].inject(Fault("Status", "pass", times=None, on_request=recover_after_preflight))
        assert_replaced(cluster.replace(old.name, new))
    assert has_recovered.is_set()
    assert cluster.accepted_methods() == ["MemberAdd", "MemberPromote", "MemberRemove"]
