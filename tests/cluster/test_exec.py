"""`memberflow exec`, and the same situations in the other commands, with real etcd and real Temporal."""

from __future__ import annotations

import os
import re
import shutil
import signal
import time
from pathlib import Path
from typing import Any

import pytest
from temporalio import workflow
from temporalio.client import Client
from temporalio.worker import Worker

from memberflow.exec.wal import may_have_been_voter, read_identity
from support.faults.disks import hung_disk
from support.harness.core import dead_follower, eventually, follower
from support.harness.etcd_versions import MINORS, latest_binary
from support.harness.exec import boot, logs, lose_disk, votes


def test_first_boot_needs_the_marker_and_an_outage_founds_nothing(harness):
    cluster = harness.cluster(1, stable=False)
    [member] = cluster.members
    lose_disk(member)
    founders = f"--initial-cluster={member.name}={member.peer_url}"
    process = boot(cluster, member, founders)
    logs(process, "(NoMemberResponds)")
    marker = member.directory / "data/member/wal/bootstrap"
    assert marker.parent.stat().st_mode & 0o777 == 0o700
    marker.touch()
    member.wait_until_serving()
    assert not marker.exists()
    assert b"TEMPORAL_" not in Path(f"/proc/{process._process.pid}/environ").read_bytes()

    cluster.access["cluster_id"] = "c0ffee"
    lose_disk(member)
    process = boot(cluster, member, founders)
    logs(process, "(ClusterUnreachable)")
    process.terminate()
    assert process.exit_code() == 0
    assert "bootstrap" not in process.log.read_text()
    assert not (member.directory / "data/member/snap").exists()


def test_a_clone_waits_and_a_lost_disk_is_replaced(harness):
    cluster = harness.cluster(fresh=True)
    cluster.single_use = True
    original = follower(cluster)
    old_id = cluster.id_of(original)
    same = (original.name, "--peer-url", original.peer_url, "--json")
    by_name = harness.run("replace", cluster.name, original.name, *same)
    assert by_name.code == 2, by_name
    assert f"replace {cluster.name} {old_id} " in by_name.json["hint"], by_name
    refused = harness.run("replace", cluster.name, old_id, *same, "--only-if-down", "--force")
    assert refused.json["failure"] == "MemberNotDown", refused
    clone = boot(cluster, cluster.new_member("clone", peer=original.peer_url), f"--name={original.name}")
    logs(clone, "(PossibleClone)")
    original.kill()
    logs(clone, "(CloneGracePeriod)")
    clone.kill()
    assert cluster.counts() == (0, 0, 0)

    failed = harness.run("join", cluster.name, *same, "--env-file", str(original.directory / "join.env"))
    assert failed.code == 1, failed
    assert f"replace {cluster.name} {old_id} " in failed.json["hint"], failed
    members = original.directory / "members.txt"
    members.write_text("".join(f"{m.name} {m.peer_url}\n" for m in cluster.members[:3]))
    apply = ("apply", cluster.name, f"--from={members}", f"--member={original.name}", f"--env-dir={members.parent}")
    assert harness.run(*apply, "--json").json["reason_code"] == "AlreadyStarted"
    (members.parent / f"{original.name}.env").touch()
    assert harness.run(*apply).code == 0

    shutil.rmtree(original.directory / "data/member/wal")
    original.peer = f"http://localhost:{original.peer_port}"  # the member list has its IP address
    logs(boot(cluster, original), "(ReplacementPending)")
    votes(cluster, original)
    assert old_id not in cluster.roles()
    assert list((original.directory / "data").glob("member.leftover-*/snap/db"))


def test_a_lost_disk_is_replaced_if_the_member_list_has_its_host_name(harness):
    cluster = harness.cluster(fresh=True)
    cluster.single_use = True
    member = cluster.new_member()
    member.peer = f"http://localhost:{member.peer_port}"
    boot(cluster, member)
    votes(cluster, member)
    old_id = cluster.id_of(member)
    lose_disk(member)
    member.peer = ""  # it now advertises its IP address
    logs(boot(cluster, member), "as learner")
    eventually(lambda: list(cluster.roles().values()) == ["voter"] * 4, "the promotion", 120)
    assert old_id not in cluster.roles()


def test_a_late_mount_does_not_evict_the_member(harness):
    """The replacement is queued behind another change when the data appears."""
    cluster = harness.cluster(fresh=True)
    cluster.single_use = True
    blocker, member = cluster.new_member(), follower(cluster)
    member_id = cluster.id_of(member)
    join = cluster.join(blocker)
    join.member_env()
    member.kill()
    data, volume = member.directory / "data", member.directory / "volume"
    data.rename(volume)
    process = boot(cluster, member)
    logs(process, "(Queued)")
    shutil.rmtree(data)
    mounted_at = time.monotonic()
    volume.rename(data)
    logs(process, "because this machine's data has appeared")
    result = harness.run("watch", cluster.name, member.name, "--json")
    assert result.json["outcome"] == "cancelled", result
    member.wait_until_serving(60)
    assert time.monotonic() - mounted_at >= 10, "etcd started within the quiet period"
    assert cluster.roles()[member_id] == "voter"
    assert harness.run("cancel", cluster.name, blocker.name).code == 0


def test_only_one_of_two_identical_machines_starts_as_the_learner(harness):
    """The twin claims the learner, but its etcd exits at once, so the cluster never sees it."""
    cluster = harness.cluster()
    new = cluster.new_member()
    twin = cluster.new_member("twin", Path("/bin/true"), peer=new.peer_url)
    for _ in range(2):  # the claim survives a restart
        logs(boot(cluster, twin, f"--name={new.name}"), "as learner")
        twin.process.wait(10)
    logs(boot(cluster, new), "another machine with the same name")
    second = boot(cluster, twin, f"--name={new.name}", f"--data-dir={new.directory / 'data'}")
    assert second.wait(60) == 2
    assert "another `memberflow exec`" in second.log.read_text()

    new.kill()
    harness.worker.process.send(signal.SIGSTOP)
    try:
        harness.cancel(cluster.workflow_id(new))
        logs(boot(cluster, new), "following")  # a cancellation from before its start does not hold it back
    finally:
        harness.worker.process.send(signal.SIGCONT)
    votes(cluster, new)


def test_a_new_member_joins_with_a_config_file(harness):
    cluster = harness.cluster()
    new = cluster.new_member()
    settings = dict(flag.removeprefix("--").split("=", 1) for flag in new.command[1:])
    settings |= {"name": new.name, "initial-advertise-peer-urls": new.peer_url, "initial-cluster-state": "new"}
    file = new.directory.parent / "etcd.yaml"
    file.write_text("".join(f"{key}: {value}\n" for key, value in settings.items()))
    boot(cluster, new, f"--config-file={file}")
    votes(cluster, new)


def test_a_learner_that_lost_its_log_joins_again_with_the_same_request(harness):
    cluster = harness.cluster()
    new = cluster.new_member()
    join = cluster.join(new, "--hold-before", "promote")
    join.member_env()
    boot(cluster, new)
    eventually(lambda: harness.held(cluster.workflow_id(new)), "the hold")
    first_id = cluster.id_of(new)
    lose_disk(new)
    eventually(lambda: cluster.progress()[first_id].state == "StateProbe", "the leader to notice")
    refused = harness.run("env", cluster.name, new.name, "--json")
    assert refused.code == 1, refused
    assert refused.json.get("reason_code") == "AlreadyStarted", refused
    logs(boot(cluster, new), "as learner")
    eventually(lambda: harness.held(cluster.workflow_id(new)), "the hold")
    assert cluster.id_of(new) != first_id
    harness.resume(cluster.workflow_id(new))
    votes(cluster, new)


def test_a_waiting_join_gets_the_member_env_of_a_replacement(harness):
    cluster = harness.cluster(fresh=True)
    old_id, new = cluster.id_of(dead_follower(cluster)), cluster.new_member()
    join = cluster.join(new)
    harness.wait_for_code(cluster.workflow_id(new), "VoterDown")
    same = (new.name, "--peer-url", new.peer_url, "--json")
    replace = harness.command("replace", cluster.name, old_id, *same)
    member_env = join.member_env()
    repeated = harness.run("replace", cluster.name, cluster.id_of(new), *same, "--until", "added")
    assert repeated.code == 0, repeated
    new.start(member_env)
    assert replace.wait().code == 0
    assert join.wait().code == 0


def test_a_successor_of_a_dead_voter_prints_the_command_until_the_policy_lets_it_replace(harness):
    cluster = harness.cluster(fresh=True)
    old_id, new = cluster.id_of(dead_follower(cluster)), cluster.new_member()
    process = boot(cluster, new)
    logs(process, f"`memberflow replace {cluster.name} {old_id} {new.name} --peer-url {new.peer_url}`")
    logs(process, "a join does not replace it")
    cluster.policy["replace_dead_after"] = "15s"
    harness.write_clusters_file()
    logs(process, "because a voter is down")
    votes(cluster, new)
    assert old_id not in cluster.roles()
    assert list(cluster.roles().values()) == ["voter"] * 3


def test_a_queued_replacement_names_its_blocker_and_is_refused_once_its_old_member_is_gone(harness):
    cluster = harness.cluster(fresh=True)
    dead, (blocker, first, second) = follower(cluster), (cluster.new_member() for _ in range(3))
    old_id = cluster.id_of(dead)
    cluster.join(blocker).member_env()
    harness.wait_for_code(cluster.workflow_id(blocker), "MemberNotStarted")
    dead.kill()
    eventually(lambda: cluster.progress()[old_id].state == "StateProbe", "the leader to notice")
    replacements = []
    for new in (first, second):
        replacements.append(cluster.replace(old_id, new, "--only-if-down"))
        cancel, workflow_id = f"`memberflow cancel {cluster.name} {blocker.name}`", cluster.workflow_id(new, "replace")
        eventually(lambda: cancel in harness.waiting_for(workflow_id), "the cancel command", 60)  # noqa: B023
    assert harness.run("cancel", cluster.name, blocker.name).code == 0
    first.start(replacements[0].member_env())
    outcomes = [replacement.wait().json for replacement in replacements]
    assert [(o["outcome"], o.get("failure")) for o in outcomes] == [("replaced", None), ("refused", "OldMemberGone")]
    assert list(cluster.roles().values()) == ["voter"] * 3


def test_a_queued_replacement_is_refused_if_its_old_member_has_run_in_the_meantime(harness):
    """The `exec` that would have withdrawn the request is gone, and the voter is rebooting for a second time."""
    cluster = harness.cluster(fresh=True)
    cluster.single_use = True
    voter, blocker, new = follower(cluster), cluster.new_member(), cluster.new_member()
    voter_id = cluster.id_of(voter)
    cluster.join(blocker).member_env()
    voter.kill()
    eventually(lambda: cluster.progress()[voter_id].state == "StateProbe", "the leader to notice")
    replacement = cluster.replace(voter_id, new, "--only-if-down")
    harness.wait_for_code(cluster.workflow_id(new, "replace"), "Queued")
    match = cluster.progress()[voter_id].match
    voter.start()
    eventually(lambda: cluster.progress()[voter_id].match > match, "the voter to catch up")
    voter.kill()
    eventually(lambda: cluster.progress()[voter_id].state == "StateProbe", "the leader to notice")
    assert harness.run("cancel", cluster.name, blocker.name).code == 0
    outcome = replacement.wait().json
    assert outcome["failure"] == "MemberNotDown", outcome
    assert "has been running" in outcome["reason"], outcome
    assert cluster.roles()[voter_id] == "voter"


def test_data_that_appears_cancels_the_machines_own_join(harness):
    """The successor gets the dead voter's volume late. Its join would add a learner that never starts."""
    cluster = harness.cluster(fresh=True)
    cluster.single_use = True
    dead, new = dead_follower(cluster), cluster.new_member()
    process = boot(cluster, new)
    logs(process, "(VoterDown)")
    shutil.rmtree(new.directory / "data/member")
    (dead.directory / "data/member").rename(new.directory / "data/member")
    logs(process, "because this machine's data has appeared")
    assert harness.run("watch", cluster.name, new.name, "--json").json["outcome"] == "cancelled"


def test_a_restarted_exec_still_withdraws_its_own_join(harness):
    cluster = harness.cluster(fresh=True)
    cluster.single_use = True
    dead_follower(cluster)
    new = cluster.new_member()
    logs(boot(cluster, new), "(VoterDown)")
    new.kill()
    cluster.policy["replace_dead_after"] = "10m"
    logs(boot(cluster, new), "because a voter is down")


def test_a_successor_prints_the_retire_command_for_a_voter_with_a_hung_disk(harness):
    cluster = harness.cluster(fresh=True)
    cluster.single_use = True
    cluster.policy["replace_dead_after"] = "10m"
    voter = follower(cluster)
    with hung_disk(voter):
        logs(boot(cluster, cluster.new_member()), f"`memberflow retire {cluster.name} {voter.name}`")


def test_a_machine_with_peer_tls_submits_nothing_to_a_cluster_without(harness):
    cluster = harness.cluster()
    new = cluster.new_member(peer="https://127.0.0.1:1")
    logs(boot(cluster, new), "(PeerSchemeMismatch)")
    assert "requested" not in new.process.log.read_text()


@workflow.defn(name="JoinMember", sandboxed=False)
class ForgedJoin:
    @workflow.run
    async def run(self, outcome: dict[str, Any]) -> dict[str, Any]:
        return outcome


async def test_a_forged_rollback_does_not_rename_a_voters_data(harness):
    """The run closes after the WAL's last write, as it does if the forger keeps it open until the member stops."""
    cluster = harness.cluster(1)
    cluster.single_use = True
    new = cluster.new_member()
    boot(cluster, new)
    votes(cluster, new)
    outcome = harness.run("watch", cluster.name, new.name, "--json").json
    new.kill()
    outcome |= {"outcome": "rolled-back", "failure": "StallTimeout", "attempts": {"add": 1, "rollback": 1}}
    client = await Client.connect(harness.server.address)
    async with Worker(client, task_queue="forger", workflows=[ForgedJoin]):
        forged = await client.start_workflow(ForgedJoin.run, outcome, id=cluster.workflow_id(new), task_queue="forger")
        await forged.result()
    (new.directory / "data/member/memberflow-join").write_text(f"{forged.id} {forged.result_run_id}")
    logs(boot(cluster, new), "memberflow: ")
    assert "may have been a voter" in new.process.log.read_text()
    new.wait_until_serving(60)
    assert not leftovers(new)


def leftovers(member):
    return list((member.directory / "data").glob("member.leftover-*"))


def strand_learner(cluster, member):
    """Let the member receive data as a learner that the worker cannot reach, and take its machine away."""
    logs(boot(cluster, member, "--advertise-client-urls=http://127.0.0.1:1"), "ready to serve client requests")
    member.kill()


def test_a_learners_late_mount_does_not_cancel_its_join(harness):
    cluster = harness.cluster(fresh=True)
    new = cluster.new_member()
    strand_learner(cluster, new)
    data, volume = new.directory / "data", new.directory / "volume"
    data.rename(volume)
    process = boot(cluster, new)
    logs(process, "waiting: ")
    shutil.rmtree(data)
    volume.rename(data)
    logs(process, "data has appeared; starting etcd")
    assert "cancelling" not in process.log.read_text()
    assert harness.run("watch", cluster.name, new.name, "--json", timeout=120).json["outcome"] == "promoted"


def test_a_rolled_back_learner_joins_again_but_a_removed_voter_does_not(harness):
    cluster = harness.cluster(fresh=True)
    cluster.single_use = True
    member = follower(cluster)
    lose_disk(member)
    cluster.policy["stall_timeout"] = "5s"
    strand_learner(cluster, member)
    assert "replace this machine's former member" in member.process.log.read_text()
    outcome = harness.run("watch", cluster.name, member.name, "--json").json
    assert outcome["failure"] == "StallTimeout", outcome
    assert outcome["reason"].startswith("the former"), outcome
    del cluster.policy["stall_timeout"]

    logs(boot(cluster, member, TEMPORAL_ADDRESS="127.0.0.1:1"), "permanently removed")
    member.kill()
    assert not leftovers(member)
    boot(cluster, member)
    votes(cluster, member)
    assert len(leftovers(member)) == 1

    member.kill()
    assert harness.run("remove", cluster.name, cluster.id_of(member), "--force").code == 0
    logs(boot(cluster, member), "permanently removed")
    assert len(leftovers(member)) == 1


def test_a_cancellation_is_final_for_a_learner_whose_etcd_never_created_any_data(harness):
    cluster = harness.cluster()
    new = cluster.new_member()
    assert boot(cluster, new, "--log-level=invalid").wait(120)
    logs(new.process, "as learner")
    assert harness.run("cancel", cluster.name, new.name).code == 0
    logs(boot(cluster, new), "(Cancelled)")
    assert cluster.counts() == (1, 0, 1)

    new.kill()
    Path(re.search(r"delete (\S+)", new.process.log.read_text())[1]).unlink()
    boot(cluster, new)
    votes(cluster, new)


@pytest.mark.parametrize("command", ["cancel", "remove"])
def test_a_learner_that_a_person_has_stopped_does_not_join_again(harness, command):
    cluster = harness.cluster()
    new = cluster.new_member()
    if command == "remove":
        cluster.policy["stall_timeout"] = "5s"
    strand_learner(cluster, new)
    if command == "remove":
        assert harness.run("watch", cluster.name, new.name, "--json").json["outcome"] == "rolled-back"
    assert harness.run(command, cluster.name, new.name, *(["--ignore-missing"] * (command == "remove"))).code == 0
    logs(boot(cluster, new), "permanently removed")
    assert not leftovers(new)


@pytest.mark.parametrize("minor", MINORS)
def test_the_wal_shows_a_promotion_also_after_its_entry_is_purged(harness, minor, monkeypatch):
    cluster = harness.cluster(1, binary=latest_binary(minor))
    new = cluster.new_member(flags=("--snapshot-count=10",))
    join = cluster.join(new, "--hold-before", "promote")
    new.start(join.member_env())
    eventually(lambda: harness.held(cluster.workflow_id(new)), "the hold")
    wal_dir, member_id = new.directory / "data/member/wal", cluster.id_of(new)
    cluster.fill(1, 20_000)
    assert not may_have_been_voter(wal_dir, member_id)
    harness.resume(cluster.workflow_id(new))
    assert join.wait().code == 0
    for ignored in ("_SNAPSHOT_RECORD", "_ENTRY_RECORD"):
        with monkeypatch.context() as patch:
            patch.setattr(f"memberflow.exec.wal.{ignored}", -1)
            cluster.fill(1, 20_000)
            eventually(lambda: may_have_been_voter(wal_dir, member_id), "the promotion in the WAL")
            new.freeze()
            assert not may_have_been_voter(wal_dir, "c0ffee"), "the WAL is unreadable"
            new.thaw()

    new.kill()
    [segment] = wal_dir.glob("*.wal")
    os.truncate(segment, 30)  # within its second record
    assert may_have_been_voter(wal_dir, "c0ffee")


@pytest.mark.parametrize("minor", MINORS)
def test_a_restart_logs_its_ids_and_refuses_the_data_of_another_cluster(harness, minor):
    cluster = harness.cluster(1, stable=False, binary=latest_binary(minor))
    [member] = cluster.members
    status = harness.run("status", cluster.name, "--json").json["status"]
    member.kill()
    wal_dir = member.directory / "data/member/wal"
    (wal_dir / "bootstrap").touch()
    files = {path: path.stat().st_ctime_ns for path in wal_dir.parents[1].rglob("*")}
    refused = boot(cluster, member, options=("--cluster-id", "c0ffee"))
    assert refused.wait(60) == 2
    assert status["cluster_id"] in refused.log.read_text()
    assert {path: path.stat().st_ctime_ns for path in wal_dir.parents[1].rglob("*")} == files

    process = boot(cluster, member, options=("--cluster-id", f"0x{status['cluster_id'].upper()}"))
    logs(process, f"member {status['leader']} of cluster {status['cluster_id']}")
    member.wait_until_serving()
    member.kill()

    # A damaged ID must not pass for another cluster's.
    identity, [segment] = read_identity(wal_dir), wal_dir.glob("*.wal")
    with segment.open("r+b", buffering=0) as file:
        header = file.read(64)
        for offset, byte in enumerate(header):
            file.seek(0)
            file.write(header[:offset] + bytes([byte ^ 1]) + header[offset + 1 :])
            assert read_identity(wal_dir) in (identity, None)
