"""Each promise of memberflow, once: by the command line, on real etcd and Temporal."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from memberflow.messages.ids import change_id, lock_id
from support.checks.histories import history
from support.checks.postconditions import Baseline, no_overlap
from support.harness.auth import PASSWORD, enable_auth
from support.harness.core import LOOSE, assert_exits_cleanly, dead_follower, eventually, once
from support.harness.relay import Fault

WRONG = "wrong-horse-battery-staple"


def test_a_change_that_took_effect_is_a_success(harness):
    """The answer to the promote is lost. A client that tries again blindly fails for ever."""
    cluster = harness.cluster()
    before = Baseline(cluster)
    cluster.inject(Fault("MemberPromote", "lose"))
    join = cluster.join(cluster.new_member())
    join.start_member()
    end = join.wait()
    assert (end.code, end.json["outcome"], end.json["verified"]) == (0, "promoted", True), end
    assert "the answer to promote was lost" in " ".join(end.json["warnings"])
    assert cluster.counts() == (1, 1, 0)
    before.assert_joined(join.new)


def test_one_change_of_a_cluster_runs_at_a_time(harness):
    """Two joins at once: neither fails because of the other, and etcd never sees two changes at once."""
    cluster = harness.cluster()
    joins = [cluster.join(cluster.new_member()) for _ in range(2)]
    waiting = list(joins)
    while waiting:
        ready = eventually(lambda: next((j for j in waiting if j.env_file.exists()), None), "the next handover", 60)
        waiting.remove(ready)
        ready.start_member()
        ready.wait_for_exit()
    assert [join.wait().code for join in joins] == [0, 0]
    # For 5 s after a join etcd may answer `unhealthy cluster` to the next add, without proposing it.
    applied = [call.method for call in cluster.changes() if call.code != "UNAVAILABLE"]
    assert applied == ["MemberAdd", "MemberPromote"] * 2
    assert no_overlap(cluster.changes())


def test_every_change_resumes(harness):
    """The worker is killed as it adds the learner, Temporal restarts, and the leader dies as it gets the promote."""
    cluster = harness.cluster(fresh=True)

    def kill_worker() -> None:
        harness.worker.kill()
        harness.worker.start()

    cluster.inject(Fault("MemberAdd", "pass", on_response=once(kill_worker)))
    join = cluster.join(cluster.new_member())
    join.member_env(90)
    harness.server.kill()
    harness.restart_server()
    leader = cluster.leader()
    cluster.relays[leader.name].inject(Fault("MemberPromote", "pass", on_request=leader.kill))
    join.start_member()
    end = join.wait()
    assert (end.code, end.json["outcome"]) == (0, "promoted"), end
    assert leader.process.exit_code() is not None
    assert [call.code for call in cluster.sent("MemberAdd")] == ["OK"]
    assert [call.code for call in cluster.sent("MemberPromote")].count("OK") == 1
    assert not cluster.sent("MemberRemove")


def test_the_quorum_is_never_put_at_risk(harness):
    """One voter of three is dead. Without another one nothing could be written, also by force."""
    cluster = harness.cluster(fresh=True)
    dead = dead_follower(cluster)
    dead.kill()
    alive = next(m for m in cluster.members if m is not dead and m is not cluster.leader())
    for more in ((), ("--force",)):
        end = cluster.remove(alive.name, *more).wait()
        assert (end.code, end.json["outcome"]) == (5, "refused"), end
    assert "the cluster would lose its quorum" in end.json["reason"]
    assert not cluster.changes()


def test_an_unfinished_join_leaves_nothing_behind(harness):
    """Its learner is removed, and ends."""
    cluster = harness.cluster()
    before = cluster.roles()
    cluster.inject(Fault("MemberPromote", "refuse", times=None))
    join = cluster.join(cluster.new_member())
    join.start_member()
    eventually(lambda: harness.stage(cluster.workflow_id(join.new)) == "promote", "the join to be nearly done")
    assert harness.run("cancel", cluster.name, join.new.name).code == 0
    end = join.wait()
    assert (end.code, end.json["outcome"]) == (1, "cancelled"), end
    assert cluster.roles() == before
    assert_exits_cleanly(join.new)


def test_a_person_sees_what_a_change_waits_for(harness):
    """Both the change that runs and the change behind it, and the next step."""
    cluster = harness.cluster()
    first, second = (cluster.join(cluster.new_member()) for _ in range(2))
    eventually(lambda: first.env_file.exists() or second.env_file.exists(), "the first handover")
    runs, waits = (first, second) if first.env_file.exists() else (second, first)
    eventually(lambda: "its turn behind" in harness.waiting_for(cluster.workflow_id(waits.new)), "the other to wait")
    told = harness.run("status", cluster.name).stdout
    assert f"Running: {runs.new.name} joins {cluster.name}: 2/4 starts" in told, told
    assert f"Waiting: {waits.new.name} joins {cluster.name}" in told, told
    assert f"{runs.env_file} has the values for its first start" in runs.command.stderr_so_far()
    for join in (waits, runs):
        assert harness.run("cancel", cluster.name, join.new.name).code == 0


def test_secrets_stay_with_the_worker(harness, tmp_path):
    """Through a wrong password, its correction, a join, a removal, and everything that can be asked meanwhile."""
    cluster = harness.cluster(fresh=True)
    enable_auth(cluster)
    secret = tmp_path / "password"
    cluster.access = {"username": "root", "password_file": str(secret)}
    cluster.policy = LOOSE
    secret.write_text(WRONG)
    new = cluster.new_member()
    # Without TLS a token goes to configured endpoints alone, and this etcd answers no status without one.
    cluster.extra_endpoints = [new.advertised]
    refused = cluster.join(new).wait()
    assert (refused.code, "authentication failed" in refused.json["reason"]) == (5, True), refused
    secret.write_text(PASSWORD)
    join = cluster.join(new)
    join.start_member()
    promoted = join.wait()
    assert (promoted.code, promoted.json["outcome"]) == (0, "promoted"), promoted
    removed = cluster.remove(new.name).wait()
    assert (removed.code, removed.json["outcome"]) == (0, "removed"), removed
    asked = [harness.run("status", cluster.name), harness.run("doctor"), harness.run("changes", cluster.name, "--json")]
    ids = [change_id(cluster.name, operation, new.name) for operation in ("join", "remove")]
    ids.append(lock_id(cluster.name))
    said = [end.stdout + end.stderr for end in (refused, promoted, removed, *asked)]
    kept = [text for workflow_id in ids for text in history(harness, workflow_id)]
    logged = harness.worker.process.log.read_text()
    assert new.name in " ".join(said)
    assert any(new.name in text for text in kept)
    assert new.name in logged
    for place in (*said, *kept, logged, *files(harness.directory / cluster.name)):
        assert PASSWORD not in place
        assert WRONG not in place


def files(folder: Path) -> Iterator[str]:
    """What was written for the members: their logs, the handover."""
    for path in folder.rglob("*.log"):
        yield path.read_text(errors="replace")
    for path in folder.glob("*.env"):
        yield path.read_text()
