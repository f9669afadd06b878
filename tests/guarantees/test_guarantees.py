"""Each promise of memberflow, once: by the command line, on real etcd and Temporal."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from memberflow.messages.ids import change_id, lock_id
from support.checks.afterwards import Before, no_overlap
from support.checks.histories import history
from support.harness.auth import PASSWORD, lock
from support.harness.lab import LOOSE, dead_follower, ends, eventually, once
from support.harness.relay import Fault

WRONG = "wrong-horse-battery-staple"


def test_a_change_that_took_effect_is_a_success(lab):
    """The answer to the promote is lost. A client that tries again blindly fails for ever."""
    cluster = lab.cluster()
    before = Before(cluster)
    cluster.inject(Fault("MemberPromote", "lose"))
    join = cluster.join(cluster.new_member())
    join.start_member()
    end = join.wait()
    assert (end.code, end.answer["outcome"], end.answer["verified"]) == (0, "promoted", True), end
    assert "the answer to promote was lost" in " ".join(end.answer["warnings"])
    assert cluster.counts() == (1, 1, 0)
    before.assert_joined(join.new)


def test_one_change_of_a_cluster_runs_at_a_time(lab):
    """Two joins at once: neither fails because of the other, and etcd never sees two changes at once."""
    cluster = lab.cluster()
    joins = [cluster.join(cluster.new_member()) for _ in range(2)]
    waiting = list(joins)
    while waiting:
        ready = eventually(lambda: next((j for j in waiting if j.env_file.exists()), None), "the next handover", 60)
        waiting.remove(ready)
        ready.start_member()
        ready.wait_quietly()
    assert [join.wait().code for join in joins] == [0, 0]
    # For 5 s after a join etcd may answer `unhealthy cluster` to the next add, without proposing it.
    applied = [call.method for call in cluster.changes() if call.code != "UNAVAILABLE"]
    assert applied == ["MemberAdd", "MemberPromote"] * 2
    assert no_overlap(cluster.changes())


def test_every_change_resumes(lab):
    """The worker is killed as it adds the learner, Temporal restarts, and the leader dies as it gets the promote."""
    cluster = lab.cluster(fresh=True)

    def kill_worker() -> None:
        lab.worker.kill()
        lab.worker.start()

    cluster.inject(Fault("MemberAdd", "pass", answered=once(kill_worker)))
    join = cluster.join(cluster.new_member())
    join.member_env(90)
    lab.server.kill()
    lab.restart_server()
    leader = cluster.leader()
    cluster.relays[leader.name].inject(Fault("MemberPromote", "pass", arrives=leader.kill))
    join.start_member()
    end = join.wait()
    assert (end.code, end.answer["outcome"]) == (0, "promoted"), end
    assert leader.process.exit_code() is not None
    assert [call.code for call in cluster.sent("MemberAdd")] == ["OK"]
    assert [call.code for call in cluster.sent("MemberPromote")].count("OK") == 1
    assert not cluster.sent("MemberRemove")


def test_the_quorum_is_never_put_at_risk(lab):
    """One voter of three is dead. Without another one nothing could be written, also by force."""
    cluster = lab.cluster(fresh=True)
    dead = dead_follower(cluster)
    dead.kill()
    alive = next(m for m in cluster.members if m is not dead and m is not cluster.leader())
    for more in ((), ("--force",)):
        end = cluster.remove(alive.name, *more).wait()
        assert (end.code, end.answer["outcome"]) == (5, "refused"), end
    assert "the cluster would lose its quorum" in end.answer["reason"]
    assert not cluster.changes()


def test_an_unfinished_join_leaves_nothing_behind(lab):
    """Its learner is removed, and ends."""
    cluster = lab.cluster()
    before = cluster.roles()
    cluster.inject(Fault("MemberPromote", "refuse", times=None))
    join = cluster.join(cluster.new_member())
    join.start_member()
    eventually(lambda: lab.stage(cluster.workflow_id(join.new)) == "promote", "the join to be nearly done")
    assert lab.run("cancel", cluster.name, join.new.name).code == 0
    end = join.wait()
    assert (end.code, end.answer["outcome"]) == (1, "cancelled"), end
    assert cluster.roles() == before
    ends(join.new)


def test_a_person_sees_what_a_change_waits_for(lab):
    """Both the change that runs and the change behind it, and the next step."""
    cluster = lab.cluster()
    first, second = (cluster.join(cluster.new_member()) for _ in range(2))
    eventually(lambda: first.env_file.exists() or second.env_file.exists(), "the first handover")
    runs, waits = (first, second) if first.env_file.exists() else (second, first)
    eventually(lambda: "its turn behind" in lab.waiting_for(cluster.workflow_id(waits.new)), "the other to wait")
    told = lab.run("status", cluster.name).stdout
    assert f"Running: {runs.new.name} joins {cluster.name}: 2/4 starts" in told, told
    assert f"Waiting: {waits.new.name} joins {cluster.name}" in told, told
    assert f"{runs.env_file} has the values for its first start" in runs.command.said()
    for join in (waits, runs):
        assert lab.run("cancel", cluster.name, join.new.name).code == 0


def test_secrets_stay_with_the_worker(lab, tmp_path):
    """Through a wrong password, its correction, a join, a removal, and everything that can be asked meanwhile."""
    cluster = lab.cluster(fresh=True)
    lock(cluster)
    secret = tmp_path / "password"
    cluster.access = {"username": "root", "password_file": str(secret)}
    cluster.policy = LOOSE
    secret.write_text(WRONG)
    new = cluster.new_member()
    # Without TLS a token goes to configured endpoints alone, and this etcd answers no status without one.
    cluster.named = [new.advertised]
    refused = cluster.join(new).wait()
    assert (refused.code, "authentication failed" in refused.answer["reason"]) == (5, True), refused
    secret.write_text(PASSWORD)
    join = cluster.join(new)
    join.start_member()
    promoted = join.wait()
    assert (promoted.code, promoted.answer["outcome"]) == (0, "promoted"), promoted
    removed = cluster.remove(new.name).wait()
    assert (removed.code, removed.answer["outcome"]) == (0, "removed"), removed
    asked = [lab.run("status", cluster.name), lab.run("doctor"), lab.run("changes", cluster.name, "--json")]
    ids = [change_id(cluster.name, operation, new.name) for operation in ("join", "remove")]
    ids.append(lock_id(cluster.name))
    said = [end.stdout + end.stderr for end in (refused, promoted, removed, *asked)]
    kept = [text for workflow_id in ids for text in history(lab, workflow_id)]
    logged = lab.worker.process.log.read_text()
    assert new.name in " ".join(said)
    assert any(new.name in text for text in kept)
    assert new.name in logged
    for place in (*said, *kept, logged, *files(lab.folder / cluster.name)):
        assert PASSWORD not in place
        assert WRONG not in place


def files(folder: Path) -> Iterator[str]:
    """What was written for the members: their logs, the handover."""
    for path in folder.rglob("*.log"):
        yield path.read_text(errors="replace")
    for path in folder.glob("*.env"):
        yield path.read_text()
