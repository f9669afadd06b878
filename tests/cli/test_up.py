"""A machine with a clusters file and no word about Temporal: commands bring their own, and so does `memberflow up`."""

from __future__ import annotations

import fcntl
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
import time
from contextlib import closing, suppress

import pytest
from machine import Machine

from memberflow.local.background import launch, start
from memberflow.local.processes import free_port
from support.harness.core import eventually


@pytest.fixture
def machines(harness):
    """Makes machines."""
    made = []

    def make():
        made.append(Machine(harness))
        return made[-1]

    yield make
    for machine in made:
        machine.destroy()


@pytest.fixture
def machine(machines):
    return machines()


def test_a_join_needs_nothing_but_a_clusters_file(harness, machine):
    """Everything is killed in the middle, as by a power cut. The first command afterwards finds the join as it was."""
    cluster = harness.cluster()
    new, file = cluster.new_member(), machine.state / "join.env"
    join = ("join", cluster.name, new.name, "--peer-url", new.peer_url, "--env-file", str(file), "--json")
    added = machine.run(*join, "--until", "added")
    assert (added.code, added.json["outcome"]) == (0, "added"), added
    assert added.stderr.count("start in the background") == 1
    assert "sdk_core" not in added.stderr
    os.kill(machine.supervisor_info()["pid"], signal.SIGKILL)
    eventually(lambda: not machine.is_locked(), "the end of all processes")

    values = file.read_text()
    file.unlink()
    env = machine.run("env", cluster.name, new.name, "--env-file", str(file))
    assert (env.code, env.stdout, file.read_text()) == (0, "", values), env
    goes_on = f"the join of {new.name} in {cluster.name}, asked for on "
    assert (goes_on in env.stderr, f"`memberflow cancel {cluster.name} {new.name}` stops it" in env.stderr) == (
        True,
        True,
    )
    other = machine.run("env", cluster.name, "another", "--env-file", str(file))
    assert (other.code, file.read_text()) == (2, values), other

    again = machine.command(*join)
    eventually(lambda: " starts" in again.stderr_so_far(), "the join to be followed")
    new.start(dict(line.split("=", 1) for line in file.read_text().splitlines()))
    ended = again.wait()
    assert (ended.code, ended.json["outcome"], ended.json["attempts"]["add"]) == (0, "promoted", 1), ended
    assert machine.run("down", "--json").json["stopped"] is True
    assert not machine.is_locked()
    assert machine.run("down", "--json").json["stopped"] is False


def test_three_machines_join_one_cluster_at_once(harness, machines):
    """Each with a Temporal of its own: the joins wait for each other's learner, and all become voters."""
    cluster = harness.cluster(fresh=True)
    cluster.single_use = True
    joins = []
    for _ in range(3):
        machine, new = machines(), cluster.new_member()
        file = machine.state / "join.env"
        args = ("join", cluster.name, new.name, "--peer-url", new.peer_url, "--env-file", str(file), "--json")
        joins.append((new, file, machine.command(*args)))
    waiting = list(joins)
    while waiting:
        new, file, command = eventually(lambda: next((j for j in waiting if j[1].exists()), None), "the next learner")
        new.start(dict(line.split("=", 1) for line in file.read_text().splitlines()))
        waiting.remove((new, file, command))
    ends = [command.wait() for _, _, command in joins]
    assert [end.json["outcome"] for end in ends] == ["promoted"] * 3, [str(end) for end in ends]
    assert sum(not row.isLearner for row in cluster.member_list()) == 6


@pytest.mark.filterwarnings("ignore:subprocess .* is still running")  # the late one ends by itself
def test_commands_of_one_moment_share_one(harness, machine):
    """And with the Temporal of the machine's own port, or of another user, they have nothing to do."""
    cluster = harness.cluster()
    asked = [machine.command("status", cluster.name, "--json") for _ in range(3)]
    ends = [command.wait() for command in asked]
    assert [end.code for end in ends] == [0, 0, 0], [str(end) for end in ends]
    assert set(machine.processes()) == {"supervisor", "worker", "temporal"}
    launch(machine.directory, {"clusters_file": "", "port": None, "ui_port": None, "idle": 1})  # as if it had seen none
    assert set(machine.processes()) == {"supervisor", "worker", "temporal"}


@pytest.mark.filterwarnings("ignore:subprocess .* is still running")  # it outlives the process that starts it
def test_it_ends_when_nothing_needs_it(harness, machine):
    """Neither a command nor an open change. Here that takes two seconds, and not fifteen minutes."""
    cluster = harness.cluster()
    new = cluster.new_member()
    background = start(machine.directory, harness.clusters_file, idle=2.0)
    join = ("join", cluster.name, new.name, "--peer-url", new.peer_url, "--until", "added")
    assert machine.run(*join).code == 0
    background.connection.close()
    time.sleep(5)  # that nothing ends can't be waited for
    assert machine.is_locked()
    assert machine.run("cancel", cluster.name, new.name).code == 0
    eventually(lambda: not machine.is_locked(), "its end")


def test_what_ends_starts_again_until_down(harness, machine):
    """A killed worker and a killed Temporal come back. Ctrl-C ends `up`, and all of it."""
    harness.cluster()
    up = machine.command("up")
    eventually(lambda: "Temporal's UI" in up.stderr_so_far(), "everything to answer")
    for name in ("worker", "temporal"):
        killed = machine.processes()[name]
        os.kill(killed, signal.SIGKILL)
        eventually(lambda name=name, killed=killed: machine.processes().get(name, killed) != killed, f"another {name}")
    checked = machine.run("doctor", "--json")
    assert (checked.code, {row["level"] for row in checked.json["checks"]}) == (0, {"ok"}), checked
    other = machine.run("up", "--port", str(free_port()))
    assert (other.code, "(port: none)" in other.stderr) == (2, True), other
    up.interrupt()
    ended = up.wait()
    assert (ended.code, "the data is kept" in ended.stderr) == (0, True), ended
    assert not machine.is_locked()


def test_a_command_hears_that_it_was_stopped(harness, machine):
    """At once, and with the way to go on."""
    cluster = harness.cluster()
    new = cluster.new_member()
    join = machine.command("join", cluster.name, new.name, "--peer-url", new.peer_url)
    eventually(lambda: "has not started" in join.stderr_so_far(), "the learner")
    assert machine.run("down").code == 0
    ended = join.wait(10)
    assert (ended.code, "were stopped\nNext: run the command again" in ended.stderr) == (3, True), ended


# ---- its data ----


def test_a_database_that_was_never_finished(machine):
    """The first command was killed while Temporal made it. The next one begins anew."""
    machine.write_clusters_file()
    machine.directory.mkdir()
    (machine.directory / "temporal.db").touch()
    (machine.directory / "temporal.db-unfinished").touch()
    assert machine.run("changes", "prod").code == 0


@pytest.fixture
def database(machine):
    """That of a Temporal with one workflow, which has ended."""
    machine.write_clusters_file()
    assert machine.run("remove", "prod", "etcd-1", "--no-wait").code == 0
    assert machine.run("down").code == 0
    file = machine.directory / "temporal.db"
    with closing(sqlite3.connect(file)) as database:
        database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    return file


def test_a_database_from_a_backup(machine, database):
    """It comes alone, without the files beside it."""
    kept = database.read_bytes()
    for file in machine.directory.glob("temporal.db*"):
        file.unlink()
    database.write_bytes(kept)
    listed = machine.run("changes", "prod", "--json")
    assert (listed.code, len(listed.json["changes"])) == (0, 1), listed


def test_a_damaged_database_is_set_aside(machine, database):
    """With a sentence, since open changes were in it. The same command works then."""
    damaged = database.read_bytes()[:100_000]
    database.write_bytes(damaged)
    told = machine.run("changes", "prod")
    assert (told.code, "was damaged: database disk image is malformed" in told.stderr) == (3, True), told
    assert (machine.directory / "damaged" / "temporal.db").read_bytes() == damaged
    again = machine.run("changes", "prod", "--json")
    assert (again.code, again.json["changes"]) == (0, []), again


def test_a_locked_database_stays(machine, database):
    """As while a backup runs. The command says so, and finds the changes later."""
    with closing(sqlite3.connect(database, isolation_level=None)) as backup:
        backup.execute("PRAGMA locking_mode = EXCLUSIVE")
        backup.execute("BEGIN EXCLUSIVE")
        told = machine.run("changes", "prod")
    assert (told.code, "database is locked" in told.stderr) == (3, True), told
    again = machine.run("changes", "prod", "--json")
    assert (again.code, len(again.json["changes"])) == (0, 1), again


@pytest.mark.skipif(os.geteuid() != 0, reason="only root mounts a small disk")
def test_a_full_disk(machine):
    """Commands say so at once, and work when there is room again."""
    machine.write_clusters_file()
    machine.directory.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=30m", "tmpfs", machine.directory], check=True)
    try:
        filled = machine.directory / "filled"
        for _ in ("at the first start", "while it runs"):
            with suppress(OSError), filled.open("wb", buffering=0) as file:
                while file.write(bytes(4096)):
                    pass
            told = machine.run("changes", "prod")
            assert (told.code, "No space left on device" in told.stderr) == (2, True), told
            filled.unlink()
            assert machine.run("changes", "prod").code == 0
        assert machine.run("down").code == 0
    finally:
        subprocess.run(["umount", "--lazy", machine.directory], check=True)


# ---- it can't start, or must not ----


def test_a_home_that_two_machines_share(machine):
    """The other one has the lock. The command names it at once, and leaves nothing that holds its pipes open."""
    machine.write_clusters_file()
    machine.directory.mkdir()
    with (machine.directory / "up.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        lock.write("another-machine")
        lock.flush()
        command = [sys.executable, "-m", "memberflow", "changes", "prod"]
        told = subprocess.run(command, env=machine.env, capture_output=True, text=True, timeout=20, check=False)
    assert (told.returncode, "on the machine another-machine" in told.stderr) == (3, True), told


def test_a_configured_temporal_that_is_silent(machine, tmp_path):
    """By its variable or by a profile: exit 3, and no other one starts."""
    profile = tmp_path / "temporal.toml"
    profile.write_text(f'[profile.default]\naddress = "127.0.0.1:{free_port()}"\n')
    for env in ({"TEMPORAL_ADDRESS": f"127.0.0.1:{free_port()}"}, {"TEMPORAL_CONFIG_FILE": str(profile)}):
        silent = machine.run("status", "prod", **env)
        assert (silent.code, "is out of reach" in silent.stderr) == (3, True), silent
    missing = machine.run("status", "prod", TEMPORAL_PROFILE="prod")
    assert (missing.code, "'prod' not found" in missing.stderr) == (2, True), missing
    assert not machine.directory.exists()


def test_neither_temporal_nor_a_clusters_file(machine):
    """The error names both ways."""
    missing = machine.run("status", "prod", MEMBERFLOW_CLUSTERS=str(machine.state / "clusters.toml"))
    assert missing.code == 2, missing
    assert f"there is no clusters file {machine.state / 'clusters.toml'}" in missing.stderr
    assert "Or set TEMPORAL_ADDRESS" in missing.stderr
    up = machine.run("up", "--detach", MEMBERFLOW_CLUSTERS=str(machine.state / "clusters.toml"))
    assert (up.code, "Next: `memberflow setup CLUSTER` writes one" in up.stderr) == (2, True), up


@pytest.mark.parametrize(
    ("args", "env", "says"),
    [
        (["status", "prod"], {}, "clusters.prod.endpoint"),
        (["up", "--detach"], {}, "clusters.prod.endpoint"),
        (["up", "--port", "TAKEN"], {}, "port TAKEN of this machine cannot be used"),
        (["up"], {"XDG_STATE_HOME": "/proc"}, "XDG_STATE_HOME"),
        (["up"], {"XDG_STATE_HOME": f"/tmp/{'long' * 30}"}, "XDG_STATE_HOME"),
    ],
    ids=["wrong file", "wrong file for up", "taken port", "no folder", "long path"],
)
def test_why_it_does_not_start(machine, server, args, env, says):
    """Exit 2, with the cause in words, and nothing left running."""
    machine.write_clusters_file("endpoint = []")
    args = [arg.replace("TAKEN", str(server.port)) for arg in args]
    ended = machine.run(*args, "--json", **env)
    assert (ended.code, ended.json["code"]) == (2, 2), ended
    assert says.replace("TAKEN", str(server.port)) in ended.stderr
    eventually(lambda: not machine.is_locked(), "the end of all processes")
    shutil.rmtree(f"/tmp/{'long' * 30}", ignore_errors=True)
