"""
Autoscaling groups of three and five survive without a person, in real containers with TLS.

The tests share a group of each size, and each can run on its own. After each, the machines must be exactly the voters,
and every member must have every acknowledged key.
"""

from __future__ import annotations

import re
import time
from contextlib import closing

import pytest
from autoscaling_group import PAGE, TIMEOUT, AutoscalingGroup
from container_network import Writer

from memberflow.membership.config.policy import MIN_DOWNTIME
from support.harness.command import eventually

pytestmark = pytest.mark.timeout(20 * 60)


@pytest.fixture(scope="module", params=[3, 5], ids=["three", "five"])
def group(request, engine, etcd_binary, tmp_path_factory):
    group = AutoscalingGroup(engine, etcd_binary, tmp_path_factory.mktemp("group"), request.param)
    try:
        group.start()
        yield group
    finally:
        group.remove()


@pytest.fixture(scope="module")
def writer(group):
    with closing(Writer(group)) as writer:
        yield writer


def check(group, writer):
    group.wait_until_voters(*group.machines)
    watched = group.memberflow("watch", "prod", "--timeout", f"{TIMEOUT}s")
    assert watched.code == 0, watched
    assert {name: m.isLearner for name, m in group.members().items()} == dict.fromkeys(group.machines, False)
    written = len(writer.acknowledged)
    eventually(lambda: len(writer.acknowledged) > written, "a write")
    assert {name: writer.lost_keys(name) for name in group.machines} == {name: set() for name in group.machines}


def leader(group):
    with group.client(next(iter(group.machines))) as client:
        return client.status().leader.name


@pytest.fixture(scope="module", autouse=True)
def grow_from_one_bootstrapped_machine(group, writer):
    founder = group.machines[group.launch(is_founder=True)]
    group.wait_for_log(founder, "(NoMemberResponds)")
    assert founder.exec_run("/usr/bin/" + re.search(r"touch \S+", PAGE)[0]).exit_code == 0
    check(group, writer)
    group.cluster_id = group.memberflow("status", "prod", "--json").json["status"]["cluster_id"]
    group.write_clusters_file()
    for _ in range(group.size - 1):
        group.launch()
    check(group, writer)


def test_dead_leader_is_retired_before_its_successor_is_launched(group, writer):
    dead = leader(group)
    group.destroy(dead)
    group.run_hook(dead)
    group.launch()
    check(group, writer)


@pytest.mark.parametrize("fault", ["hung_disk", "crash_loop", "cut_off"])
def test_sick_machine_does_not_block_its_own_replacement(group, writer, fault):
    """
    The voter is never `down` for long, so `replace_dead_after` does not apply, and its successor has to wait.

    A hung disk blocks either the database or only the WAL, whichever etcd syncs first. With the WAL, the successor's
    join holds the lock until `stall_timeout`, whose default is as long as this test waits.
    """
    if fault == "hung_disk":
        group.write_clusters_file(stall_timeout="1m")
    sick = next(name for name in group.machines if name != leader(group))
    with getattr(group, fault)(sick):
        group.launch()
        group.run_hook(sick)
    group.destroy(sick)
    group.run_hook(sick)
    group.write_clusters_file()
    check(group, writer)


def test_two_dead_machines_in_a_row_are_replaced_without_a_hook(group, writer):
    """The second successor gets the dead machine's address."""
    first, second, *others = group.machines
    for name, address in ((first, ""), (second, group.addresses[second])):
        group.destroy(name)
        group.wait_until_voters(group.launch(address=address))
    check(group, writer)
    if group.size == 5:  # it also survives two at once, whose successors both choose the same voter
        for name in others[:2]:
            group.destroy(name)
        group.launch()
        group.launch()
        check(group, writer)


def test_rebooting_voter_is_not_evicted_by_a_spare_machine(group, writer):
    group.write_clusters_file(replace_dead_after="2m")
    name, before = list(group.machines)[-1], group.members()
    group.machines[name].stop()
    spare = group.launch()
    group.wait_for_log(group.machines[spare], "(ReplacementPending)")
    time.sleep(MIN_DOWNTIME.total_seconds() + 5)  # the reboot, which outlasts the wait for a lost disk
    assert group.members() == before
    group.machines[name].start()
    check(group, writer)
    assert group.members()[name] == before[name]
    group.retire(spare)
    group.write_clusters_file()
    check(group, writer)


def test_complete_refresh_and_a_restart_of_the_worker(group, writer):
    """Each hook starts as soon as the successor is launched, and has to wait for it."""
    for name in list(group.machines):
        successor = group.launch()
        group.run_hook(name)
        assert group.probe(successor, "/readyz") == 200
        group.destroy(name)
        group.run_hook(name)
    group.worker.restart()
    eventually(lambda: group.memberflow("status", "prod").code == 0, "the new worker to find the cluster", TIMEOUT)
    check(group, writer)


def test_scale_out_and_in(group, writer):
    oldest = list(group.machines)[:2]
    group.launch()
    group.launch()
    check(group, writer)
    hooks = [group.start_hook(name, desired_size=group.size + 2) for name in oldest]
    eventually(lambda: all("TooFewVoters" in h.log.read_text() for h in hooks), "the hooks to be refused", TIMEOUT)
    for hook in hooks:
        hook.kill()
    hooks = [group.start_hook(name) for name in oldest]
    for name, hook in zip(oldest, hooks, strict=True):
        assert hook.wait(TIMEOUT) == 0, hook.last_lines()
        group.destroy(name)
        group.run_hook(name)
    check(group, writer)


def test_second_hook_removes_a_machine_that_was_still_booting(group, writer):
    name = group.launch()
    group.machines[name].pause()
    group.run_hook(name)
    group.machines[name].unpause()
    check(group, writer)
    group.destroy(name)
    group.run_hook(name)
    check(group, writer)


def test_machine_with_a_small_disk_does_not_join(group, writer):
    name = group.launch(tmpfs={"/var/lib/etcd": "size=100m"})
    group.wait_for_log(group.machines[name], "(DiskTooSmall)")
    assert group.memberflow("watch", "prod", name).code == 2  # there is no such change
    group.destroy(name)
    check(group, writer)


def test_without_quorum_only_livez_passes_and_nothing_is_replaced(group, writer):
    survivor, *others = group.machines
    stopped, before = others[: group.size // 2 + 1], group.members()
    for name in stopped:
        group.machines[name].kill()
    spare = group.launch()
    group.wait_for_log(group.machines[spare], "(ClusterUnreachable)")
    assert [group.probe(survivor, path) for path in ("/livez", "/readyz", "/health")] == [200, 503, 503]
    group.destroy(spare)
    for name in stopped:
        group.machines[name].start()
    check(group, writer)
    assert group.members() == before
