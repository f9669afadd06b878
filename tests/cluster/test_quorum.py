"""`status`, `remove` and `replace` agree with raft on which voters count, and on when those are a quorum."""

from __future__ import annotations

import json

from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.failures import Failure
from support.checks.member_states import assert_refused, states, status_json, warning
from support.checks.write_load import WriteLoad
from support.faults.disks import applying_its_log, hung_disk, make_leader
from support.harness.core import eventually


def leader_and_followers(cluster):
    leader = cluster.leader()
    return leader, *(m for m in cluster.members if m is not leader)


def break_links(cluster, *pairs, restart):
    """Keep the first member of each pair from dialing the second. The restarts end the established connections."""
    cluster.hosts.cut(*((a.name, b.name) for a, b in pairs))
    cluster.hosts.wait_until_read()
    for member in restart:
        member.kill()
        cluster.revive(member)


def test_five_voters_with_a_broken_link_lose_no_follower_and_choose_a_connected_leader(harness):
    cluster = harness.cluster(5, hosts=True, stable=False)
    # All logs are equally long, so the old rule's choice of a new leader fell on the lowest ID.
    a, b, c, _, leader = sorted(cluster.members, key=lambda member: int(cluster.id_of(member), 16))
    make_leader(cluster, leader)
    break_links(cluster, (a, b), (b, a), restart=[a])
    eventually(lambda: "cannot reach each other" in str(status_json(harness, cluster)["warnings"]), "the warning")
    assert_refused(cluster.remove(c.name, "--dry-run").wait(), Failure.QUORUM_AT_RISK)

    cluster.policy = {"min_voters": 2}
    result = cluster.remove(leader.name).wait()
    assert result.code == 0, result
    assert result.json["outcome"] == "removed", result
    assert result.json["failure_tolerance"] == 0, result
    assert cluster.leader() not in (a, b)
    assert set(states(harness, cluster).values()) == {"healthy"}


def test_broken_link_counts_if_only_one_end_is_visible(harness):
    cluster = harness.cluster(4, hosts=True, stable=False)
    _, a, b, c = leader_and_followers(cluster)
    break_links(cluster, (a, b), (b, a), restart=[a])

    def verdict():
        plan = cluster.remove(c.name, "--dry-run", "--force").wait()
        reasons = {check["name"]: check["reason"] for check in plan.json["checks"]}
        return plan.code, reasons.get("failure tolerance"), reasons.get("peer connectivity")

    with_both_ends = eventually(lambda: (found := verdict())[2] and "each other" in found[2] and found, "the warning")
    assert with_both_ends[:2] == (0, "3 voters (was 4), failure tolerance 0 (unchanged)")
    cluster.hide(b)
    assert verdict() == with_both_ends


def test_removal_names_the_voters_that_the_leader_cannot_dial(harness):
    cluster = harness.cluster(5, hosts=True, stable=False)
    leader, a, b, c, _ = leader_and_followers(cluster)
    break_links(cluster, (leader, a), (leader, b), restart=[a, b])
    removal = cluster.remove(c.name)
    diagnosis = f"{leader.name} cannot reach {a.name} at its peer URL {a.peer_url}"
    eventually(lambda: diagnosis in " ".join(removal.stderr_so_far().split()) or cluster.changes(), "the diagnosis")
    assert cluster.changes() == []
    cluster.hosts.reconnect(leader.name, a.name, b.name)
    assert removal.wait().json["outcome"] == "removed"


def test_dead_voter_is_not_replaced_beside_one_that_is_applying_its_log(harness):
    cluster = harness.cluster(fresh=True)
    leader, restarted, dead = leader_and_followers(cluster)
    with applying_its_log(cluster, restarted), WriteLoad(cluster, ports=[leader.client_port]) as load:
        dead.kill()
        for options in ((), ("--force",)):
            plan = cluster.replace(dead.name, cluster.new_member(), "--dry-run", *options).wait()
            assert_refused(plan, Failure.QUORUM_AT_RISK)
            [refusal] = (check for check in plan.json["checks"] if check["verdict"] == "refuse")
            assert f"{restarted.name} acknowledges entries, but is probably still applying its log" in refusal["reason"]
            assert "`endpoints`" not in json.dumps(plan.json)
            assert "--force" not in refusal["hint"]
    load.check()


def test_force_counts_a_voter_that_the_worker_cannot_connect_to_until_the_rollback_has_ended(harness):
    cluster = harness.cluster(fresh=True)
    _, hidden, dead = leader_and_followers(cluster)
    cluster.hide(hidden)
    dead.kill()
    new = cluster.new_member()
    plan = cluster.replace(dead.name, new, "--dry-run").wait()
    assert_refused(plan, Failure.QUORUM_AT_RISK)
    assert f"use --force to assume that {hidden.name} is healthy" in plan.stdout

    replacement = cluster.replace(dead.name, new, "--force")
    replacement.member_env()
    harness.cancel(cluster.workflow_id(new, "replace"))
    replacement.wait()
    assert list(cluster.roles().values()) == ["voter"] * 2
    replacement.env_file.unlink(missing_ok=True)
    replacement = cluster.replace(dead.name, new, "--force")
    replacement.start_member()
    assert replacement.wait().json["outcome"] == "replaced"


def test_add_waits_without_the_lock_while_the_source_of_the_member_list_has_a_hung_disk(harness):
    cluster = harness.cluster(5, fresh=True)
    source, leader, *_ = sorted(cluster.members, key=lambda m: m.peer_url)
    make_leader(cluster, leader)
    new = cluster.new_member()
    with hung_disk(source):
        join, workflow_id = cluster.join(new), cluster.workflow_id(new)
        eventually(lambda: "outdated member list" in harness.waiting_for(workflow_id) or cluster.changes(), "the wait")
        assert cluster.changes() == []
        status = status_json(harness, cluster)
        assert status["lock"]["holder"] is None
        assert source.name in warning(status, Code.MEMBER_STALLED)["message"]
    join.start_member()
    assert join.wait().json["outcome"] == "promoted"
