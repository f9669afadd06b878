"""The local Temporal dev server and worker, started either automatically by a command or by `memberflow up`."""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
import time
from contextlib import closing, suppress
from pathlib import Path

import pytest
from machine import Machine

from memberflow.local.background import launch, start
from memberflow.local.processes import free_port
from memberflow.local.programs import TEMPORAL, check_version
from support.env_files import read_env_file
from support.harness.command import run_in_shell
from support.harness.core import eventually
from support.harness.dev_server import temporal_cli
from support.harness.etcd_tools import require_root
from support.repository import ROOT


@pytest.fixture
def machines(harness):
    """Yield a factory for machines, which are destroyed after the test."""
    created = []

    def make():
        created.append(Machine(harness))
        return created[-1]

    yield make
    for machine in created:
        machine.destroy()


@pytest.fixture
def machine(machines):
    return machines()


def test_join_needs_only_a_clusters_file_and_survives_power_loss(harness, machine):
    """Every process is killed mid-join. The next command restarts them, and the join resumes."""
    cluster = harness.cluster()
    new, file = cluster.new_member(), machine.state / "join.env"
    join = ("join", cluster.name, new.name, "--peer-url", new.peer_url, "--env-file", str(file), "--json")
    added = machine.run(*join, "--until", "added")
    assert added.code == 0, added
    assert added.json["outcome"] == "added", added
    assert added.stderr.count("Starting a local Temporal dev server and a worker") == 1
    assert "sdk_core" not in added.stderr
    os.kill(machine.supervisor_info()["pid"], signal.SIGKILL)
    eventually(lambda: not machine.is_locked(), "all processes to exit")

    member_env = file.read_text()
    file.unlink()
    env = machine.run("env", cluster.name, new.name, "--env-file", str(file))
    assert env.code == 0, env
    assert env.stdout == "", env
    assert file.read_text() == member_env, env
    resuming = f"Resuming the join of {new.name} in {cluster.name}, requested on "
    assert resuming in env.stderr
    assert f"To stop it, run `memberflow cancel {cluster.name} {new.name}`" in env.stderr
    other = machine.run("env", cluster.name, "another", "--env-file", str(file))
    assert other.code == 2, other
    assert file.read_text() == member_env, other

    again = machine.command(*join)
    eventually(lambda: "[2/4] Waiting for" in again.stderr_so_far(), "the command to attach")
    new.start(read_env_file(file))
    result = again.wait()
    assert result.code == 0, result
    assert result.json["outcome"] == "promoted", result
    assert result.json["attempts"]["add"] == 1, result
    assert machine.run("down", "--json").json["stopped"] is True
    assert not machine.is_locked()
    assert machine.run("down", "--json").json["stopped"] is False


def test_local_worker_serves_a_cluster_with_a_task_queue(harness, machine):
    """In an emergency, the file is a copy of the shared workers'. The entry arrives while the worker is running."""
    cluster = harness.cluster()
    machine.write_clusters_file()
    assert machine.run("up", "--detach").code == 0
    machine.write_clusters_file(f'endpoints = {json.dumps(cluster.endpoints())}\ntask_queue = "site-a"')
    checked = machine.run("doctor")
    assert checked.code == 0, checked
    new = cluster.new_member()
    added = machine.run("join", "prod", new.name, "--peer-url", new.peer_url, "--until", "added")
    assert added.code == 0, added
    assert machine.run("cancel", "prod", new.name).code == 0


def test_unreadable_password_file_hint_names_down(harness, machine):
    """A worker keeps its groups. As root, the commands run without the capabilities that override permissions."""
    password = machine.state / "password"
    password.touch(mode=0)
    machine.write_clusters_file(f'endpoints = ["http://127.0.0.1:1"]\nusername = "root"\npassword_file = "{password}"')
    prefix = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"] if os.geteuid() == 0 else []
    for arguments in (["status", "prod"], ["doctor"], ["remove", "prod", "etcd-1"]):
        command = [*prefix, sys.executable, "-m", "memberflow", *arguments, "--json"]
        result = subprocess.run(command, env=machine.env, capture_output=True, text=True, timeout=120, check=False)
        assert "Permission denied" in result.stdout, result
        assert "`memberflow down`" in result.stdout, result


def test_concurrent_joins_from_three_machines(harness, machines):
    """Each has its own Temporal, so the joins are serialized only by etcd's learner slot."""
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
        new.start(read_env_file(file))
        waiting.remove((new, file, command))
    results = [command.wait() for _, _, command in joins]
    assert [result.json["outcome"] for result in results] == ["promoted"] * 3, [str(result) for result in results]
    assert sum(not entry.isLearner for entry in cluster.member_list()) == 6


@pytest.mark.filterwarnings("ignore:subprocess .* is still running")  # the second supervisor exits on its own
def test_concurrent_commands_share_one_dev_server(harness, machine):
    cluster = harness.cluster()
    commands = [machine.command("status", cluster.name, "--json") for _ in range(3)]
    results = [command.wait() for command in commands]
    assert [result.code for result in results] == [0, 0, 0], [str(result) for result in results]
    assert set(machine.processes()) == {"supervisor", "worker", "temporal"}
    launch(machine.directory, {"clusters_file": "", "port": None, "ui_port": None, "idle": 1})  # a late racer
    assert set(machine.processes()) == {"supervisor", "worker", "temporal"}


@pytest.mark.filterwarnings("ignore:subprocess .* is still running")  # the supervisor outlives its parent
def test_dev_server_stops_when_idle(harness, machine):
    """An open change keeps it running. The idle timeout is 2 s here, instead of 15 minutes."""
    cluster = harness.cluster()
    new = cluster.new_member()
    background = start(machine.directory, harness.clusters_file, print, idle=2.0)
    join = ("join", cluster.name, new.name, "--peer-url", new.peer_url, "--until", "added")
    assert machine.run(*join).code == 0
    background.connection.close()
    time.sleep(5)  # longer than the idle timeout
    assert machine.is_locked()
    assert machine.run("cancel", cluster.name, new.name).code == 0
    eventually(lambda: not machine.is_locked(), "the idle shutdown")


@pytest.mark.filterwarnings("ignore:subprocess .* is still running")
def test_dev_server_ignores_the_users_temporal_configuration(machine, tmp_path, monkeypatch):
    """Any of these would break a run of the Temporal CLI, the last of which is the idle check."""
    for directory in (tmp_path / ".config" / "temporalio", tmp_path / "xdg" / "temporalio"):
        directory.mkdir(parents=True)
        (directory / "temporal.toml").write_text('[profile.default]\napi_key = "key"\nnamespace = "team"\n')
        (directory / "temporal.yaml").write_text("env: [")
    monkeypatch.setenv("MEMBERFLOW_TEMPORAL_CLI", temporal_cli())
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "xdg"))
    monkeypatch.setenv("TEMPORAL_TLS", "true")
    monkeypatch.setenv("TEMPORAL_ENV", "missing")
    machine.write_clusters_file()
    background = start(machine.directory, Path(machine.env["MEMBERFLOW_CLUSTERS"]), print, idle=2.0)
    hostile = {"XDG_CONFIG_HOME": str(tmp_path / "xdg"), "TEMPORAL_TLS": "true"}
    result = machine.run("changes", "prod", TEMPORAL_ADDRESS=background.info["address"], **hostile)
    background.connection.close()
    assert result.code == 0, result
    eventually(lambda: not machine.is_locked(), "the idle shutdown")


def test_up_restarts_killed_processes_until_interrupted(harness, machine):
    harness.cluster()
    up = machine.command("up")
    eventually(lambda: "Temporal UI" in up.stderr_so_far(), "the dev server to start")
    for name in ("worker", "temporal"):
        killed = machine.processes()[name]
        os.kill(killed, signal.SIGKILL)
        eventually(
            lambda name=name, killed=killed: machine.processes().get(name, killed) != killed, f"{name} to restart"
        )
    checked = machine.run("doctor", "--json")
    assert checked.code == 0, checked
    findings = {entry["code"] for entry in checked.json["checks"] if entry["level"] != "ok"}
    assert findings == {"ClusterIDMissing"}, checked  # the tests' entries are not written by `setup`
    other = machine.run("up", "--port", str(free_port()))
    assert other.code == 2, other
    assert "(port: none)" in other.stderr, other
    up.interrupt()
    result = up.wait()
    assert result.code == 0, result
    assert "Its data is kept" in result.stderr, result
    assert not machine.is_locked()


def test_down_ends_connected_command_with_hint(harness, machine):
    cluster = harness.cluster()
    new = cluster.new_member()
    join = machine.command("join", cluster.name, new.name, "--peer-url", new.peer_url)
    eventually(lambda: "[2/4] Waiting for" in join.stderr_so_far(), "the learner")
    assert machine.run("down").code == 0
    result = join.wait(10)
    assert result.code == 3, result
    assert "were stopped\nNext: run the command again" in result.stderr, result


def test_shutdown_with_connected_command_logs_no_traceback(machine):
    machine.write_clusters_file()
    up = machine.command("up")
    eventually(lambda: "Temporal UI" in up.stderr_so_far(), "the dev server to start")
    supervisor = Path(f"/proc/{machine.supervisor_info()['pid']}/cmdline")
    assert machine.run("down").code == 0
    assert up.wait().code == 0

    def has_exited():
        try:
            return not supervisor.read_bytes()  # empty for a zombie process
        except OSError:
            return True

    eventually(has_exited, "the supervisor to exit")
    log = (machine.directory / "up.log").read_text()
    assert "Traceback" not in log, log


def test_supervisor_error_stops_the_dev_server_and_reaches_the_command(machine):
    """The worker cannot be restarted without the log. The next command starts a new dev server."""
    machine.write_clusters_file()
    up = machine.command("up")
    eventually(lambda: "Temporal UI" in up.stderr_so_far(), "the dev server to start")
    log = machine.directory / "up.log"
    log.unlink()
    os.kill(machine.processes()["worker"], signal.SIGKILL)
    result = up.wait(60)
    assert result.code == 3, result
    assert f"No such file or directory: '{log}'" in result.stderr, result
    eventually(lambda: not machine.is_locked(), "all processes to exit")
    assert machine.run("changes", "prod").code == 0


# ---- The database ----


def test_unfinished_database_is_recreated(machine):
    """The first command was killed while Temporal was creating the database."""
    machine.write_clusters_file()
    machine.directory.mkdir()
    (machine.directory / "temporal.db").touch()
    (machine.directory / "temporal.db-unfinished").touch()
    assert machine.run("changes", "prod").code == 0


@pytest.fixture
def database(machine):
    """Return the database file of a stopped dev server that has one workflow."""
    machine.write_clusters_file()
    assert machine.run("remove", "prod", "etcd-1", "--no-wait").code == 0
    assert machine.run("down").code == 0
    file = machine.directory / "temporal.db"
    with closing(sqlite3.connect(file)) as database:
        database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    return file


def test_database_restored_from_backup(machine, database):
    """The backup does not include SQLite's auxiliary files."""
    backup = database.read_bytes()
    for file in machine.directory.glob("temporal.db*"):
        file.unlink()
    database.write_bytes(backup)
    listed = machine.run("changes", "prod", "--json")
    assert listed.code == 0, listed
    assert len(listed.json["changes"]) == 1, listed


def test_corrupt_database_is_quarantined(machine, database):
    """The error says so, because it may have held open changes. The next command succeeds."""
    damaged = database.read_bytes()[:100_000]
    database.write_bytes(damaged)
    result = machine.run("changes", "prod")
    assert result.code == 3, result
    assert "database disk image is malformed" in result.stderr, result
    assert f"was corrupt and has been moved to {machine.directory / 'damaged'}" in result.stderr
    assert (machine.directory / "damaged" / "temporal.db").read_bytes() == damaged
    again = machine.run("changes", "prod", "--json")
    assert again.code == 0, again
    assert again.json["changes"] == [], again


@pytest.mark.filterwarnings("ignore:subprocess .* is still running")  # the supervisor exits on its own
def test_database_of_newer_server_is_left_intact(machine, database):
    """An older server is refused before it opens the file, even if it would report the file as corrupt."""
    major, minor, _ = check_version(TEMPORAL, Path(temporal_cli()))
    version_file = machine.directory / "temporal.db-version"
    assert version_file.read_text() == f"{major}.{minor}\n"
    version_file.write_text(f"{major}.{minor + 1}\n")
    database.write_bytes(database.read_bytes()[:100_000])
    before = {file: file.read_bytes() for file in machine.directory.glob("temporal.db*")}

    refusal = f"which is older than {major}.{minor + 1}, the version that wrote {database}"
    for command in (("changes", "prod"), ("fetch",)):
        result = machine.run(*command)
        assert result.code == 2, result
        assert refusal in result.stderr, result

    # The supervisor checks again, because the executable can be replaced after a command has selected it.
    options = {"clusters_file": machine.env["MEMBERFLOW_CLUSTERS"], "port": None, "ui_port": None, "idle": 60}
    launch(machine.directory, options | {"temporal_cli": temporal_cli()})
    eventually(lambda: not machine.is_locked(), "the supervisor to exit")
    assert refusal in (machine.directory / "up.log").read_text()
    assert {file: file.read_bytes() for file in machine.directory.glob("temporal.db*")} == before


def test_locked_database_is_left_intact(machine, database):
    """A backup may hold the lock. The command reports it, and the changes are still there afterwards."""
    with closing(sqlite3.connect(database, isolation_level=None)) as backup:
        backup.execute("PRAGMA locking_mode = EXCLUSIVE")
        backup.execute("BEGIN EXCLUSIVE")
        result = machine.run("changes", "prod")
    assert result.code == 3, result
    assert "database is locked" in result.stderr, result
    again = machine.run("changes", "prod", "--json")
    assert again.code == 0, again
    assert len(again.json["changes"]) == 1, again


def test_full_disk_is_reported(machine):
    """Commands work again once space has been freed."""
    require_root("mount a small disk")
    machine.write_clusters_file()
    machine.directory.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=30m", "tmpfs", machine.directory], check=True)
    try:
        filler = machine.directory / "filled"
        for _ in ("at the first start", "while it runs"):
            with suppress(OSError), filler.open("wb", buffering=0) as file:
                while file.write(bytes(4096)):
                    pass
            result = machine.run("changes", "prod")
            assert result.code == 2, result
            assert "No space left on device" in result.stderr, result
            filler.unlink()
            assert machine.run("changes", "prod").code == 0
        assert machine.run("down").code == 0
    finally:
        subprocess.run(["umount", "--lazy", machine.directory], check=True)


# ---- When the dev server cannot or must not start ----


def test_state_directory_locked_by_another_machine(machine):
    """The command names that machine, and leaves no process that holds its pipes open."""
    machine.write_clusters_file()
    machine.directory.mkdir()
    with (machine.directory / "up.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        lock.write("another-machine")
        lock.flush()
        command = [sys.executable, "-m", "memberflow", "changes", "prod"]
        result = subprocess.run(command, env=machine.env, capture_output=True, text=True, timeout=20, check=False)
    assert result.returncode == 3, result
    assert "in use by memberflow on another-machine" in result.stderr, result


def test_unreachable_configured_temporal_does_not_start_dev_server(machine, tmp_path):
    profile = tmp_path / "temporal.toml"
    profile.write_text(f'[profile.default]\naddress = "127.0.0.1:{free_port()}"\n')
    for env in ({"TEMPORAL_ADDRESS": f"127.0.0.1:{free_port()}"}, {"TEMPORAL_CONFIG_FILE": str(profile)}):
        unreachable = machine.run("status", "prod", **env)
        assert unreachable.code == 3, unreachable
        assert "is unreachable" in unreachable.stderr, unreachable
    missing = machine.run("status", "prod", TEMPORAL_PROFILE="prod")
    assert missing.code == 2, missing
    assert "'prod' not found" in missing.stderr, missing
    assert not machine.directory.exists()


def test_hint_and_emergency_procedure_bypass_the_profile_of_an_unreachable_temporal(harness, machine, tmp_path):
    cluster = harness.cluster()
    profile = tmp_path / "temporalio" / "temporal.toml"
    profile.parent.mkdir()
    profile.write_text(f'[profile.default]\naddress = "127.0.0.1:{free_port()}"\napi_key = "key"\n')
    machine.env |= {"XDG_CONFIG_HOME": str(tmp_path), "TEMPORAL_PROFILE": "default"}
    unreachable = machine.run("status", cluster.name)
    assert unreachable.code == 3, unreachable
    bypass = unreachable.stderr.splitlines()[-1].strip()

    script = f"{bypass}\n{sys.executable} -m memberflow status {cluster.name}"
    result = subprocess.run(["sh", "-c", script], env=machine.env, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result
    assert "Starting a local Temporal dev server" in result.stderr
    assert bypass in (ROOT / "docs" / "deploy.md").read_text()


@pytest.fixture
def mistyped_profile(machine, tmp_path):
    """Give the machine a token, and a default file whose address is in a table that the SDK ignores."""
    profile = tmp_path / "temporalio" / "temporal.toml"
    profile.parent.mkdir()
    profile.write_text('[profiles.default]\naddress = "temporal.example:7233"\n')
    machine.env |= {"XDG_CONFIG_HOME": str(tmp_path), "TEMPORAL_API_KEY": "sekret", "TEMPORAL_ADDRESS": ""}
    return profile


def test_settings_without_an_address_do_not_start_dev_server(harness, machine, mistyped_profile, tmp_path):
    """The dev server would bypass the team's lock. It is offered only to the commands that can use it."""
    cluster = harness.cluster()
    etcd = ("true", "--name=etcd-4", f"--data-dir={tmp_path}/data", "--initial-advertise-peer-urls=http://a:2380")
    for command in (
        ("join", cluster.name, "etcd-4", "--peer-url", "http://127.0.0.1:9", "--until", "added"),
        ("retire", cluster.name, "etcd-4"),
        ("setup", cluster.name),
        ("doctor",),
        ("worker",),
        ("exec", cluster.name, "--", *etcd),
    ):
        result = machine.run(*command)
        output = result.stdout + result.stderr
        assert result.code == 2, result
        assert f"{mistyped_profile} (profiles: none; unknown key `profiles`), TEMPORAL_API_KEY" in output, result
        assert "TEMPORAL_PROFILE" in output, result
        assert ("team's cluster lock" in output) is (command[0] not in ("worker", "exec")), result
        assert "sekret" not in output
    assert not machine.directory.exists()

    bypass = machine.run("status", cluster.name).stderr.splitlines()[-1]
    bypassed = run_in_shell(machine.env, f"{bypass}; memberflow status {cluster.name}")
    assert bypassed.code == 0, bypassed


@pytest.mark.parametrize("env", [{}, {"TEMPORAL_CONFIG_FILE": "/no/such/file"}], ids=["no address", "no such file"])
def test_up_only_warns_of_settings_without_an_address(machine, mistyped_profile, env):
    """Other commands are refused even though the dev server is running."""
    machine.write_clusters_file()
    assert machine.run("fetch", **env).code == 0
    up = machine.run("up", "--detach", **env)
    assert up.code == 0, up
    assert "Warning: other commands will be refused" in up.stderr, up
    assert machine.run("changes", "prod", **env).code == 2
    assert machine.run("down", "--json", **env).json["stopped"] is True


def test_no_temporal_and_no_clusters_file(machine):
    """The hint offers both remedies."""
    missing = machine.run("status", "prod", MEMBERFLOW_CLUSTERS=str(machine.state / "clusters.toml"))
    assert missing.code == 2, missing
    assert f"clusters file {machine.state / 'clusters.toml'} does not exist" in missing.stderr
    assert "or set TEMPORAL_ADDRESS" in missing.stderr
    up = machine.run("up", "--detach", MEMBERFLOW_CLUSTERS=str(machine.state / "clusters.toml"))
    assert up.code == 2, up
    assert "Next: create it:\n  memberflow setup CLUSTER" in up.stderr, up


@pytest.mark.parametrize(
    ("args", "env", "message"),
    [
        (["status", "prod"], {}, "clusters.prod.endpoint"),
        (["up", "--detach"], {}, "clusters.prod.endpoint"),
        (["up", "--port", "TAKEN"], {}, "cannot listen on port TAKEN"),
        (["up"], {"XDG_STATE_HOME": "/proc"}, "XDG_STATE_HOME"),
        (["up"], {"XDG_STATE_HOME": f"/tmp/{'long' * 30}"}, "XDG_STATE_HOME"),
    ],
    ids=["invalid file", "invalid file for up", "port in use", "unwritable directory", "long path"],
)
def test_startup_failure_exits_with_2_and_leaves_no_processes(machine, server, args, env, message):
    machine.write_clusters_file("endpoint = []")
    args = [arg.replace("TAKEN", str(server.port)) for arg in args]
    result = machine.run(*args, "--json", **env)
    assert result.code == 2, result
    assert result.json["code"] == 2, result
    assert message.replace("TAKEN", str(server.port)) in result.stderr
    eventually(lambda: not machine.is_locked(), "all processes to exit")
    shutil.rmtree(f"/tmp/{'long' * 30}", ignore_errors=True)
