"""Temporal, a namespace or a worker is missing: said soon, with the right exit code, and without a traceback."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
import time
from concurrent import futures

import grpc
import pytest
from rejecting_proxy import rejecting_proxy
from temporalio.service import RPCError, RPCStatusCode

from memberflow.cli.run_change import follow_on_terminal
from memberflow.client import follow
from memberflow.client.errors import FAILED, UNAVAILABLE, USAGE, CommandError, to_command_error
from memberflow.local.processes import free_port
from memberflow.messages.ids import apply_id
from memberflow.settings import quiet_runtime
from support.harness.core import eventually
from support.harness.dev_server import DevServer
from support.harness.relay import Fault

# Seconds within which something missing must be said, Python's start included.
SOON = 25

A_JOIN = ("n", "--peer-url", "http://127.0.0.1:1")


def error_of(end):
    """What was said on stdout as the one JSON object, and on stderr too."""
    assert end.json["code"] == end.code, end
    assert end.json["error"] in end.stderr, end
    assert "Traceback" not in end.stderr, end
    return f"{end.json['error']} {end.json['hint']}"


@pytest.mark.parametrize(
    "command",
    [
        ("join", "prod", *A_JOIN),
        ("join", "prod", *A_JOIN, "--dry-run"),
        ("status", "prod"),
        ("watch", "prod", "n"),
        ("env", "prod", "n"),
        ("cancel", "prod", "n"),
        ("changes", "prod"),
    ],
)
def test_an_unknown_namespace(harness, command):
    """Exit 2 and the variable that is wrong; never `no change of n is known`."""
    end = harness.run(*command, "--json", env={**harness.env, "TEMPORAL_NAMESPACE": "typo"})
    assert end.code == 2, end
    told = error_of(end)
    assert "has no namespace 'typo'" in told
    assert "TEMPORAL_NAMESPACE" in told


def test_who_interrupts_a_command_learns_what_has_begun(harness):
    """Here nothing has: Temporal takes the connection, and says nothing."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        join = harness.command("join", "prod", *A_JOIN, env={**harness.env, "TEMPORAL_ADDRESS": address})
        eventually(lambda: "connecting to Temporal" in join.stderr_so_far(), "the connection")
        join.interrupt()
        end = join.wait(SOON)
    assert (end.code, end.stderr.splitlines()[-1]) == (130, "memberflow: interrupted before anything has begun"), end


def test_a_command_that_loses_temporal_says_what_may_have_begun(harness):
    """Temporal may have got the request whose answer is lost."""
    with rejecting_proxy(harness.server.address, StartWorkflowExecution=grpc.StatusCode.UNAVAILABLE) as (address, _):
        end = harness.run("join", "prod", *A_JOIN, "--no-wait", env={**harness.env, "TEMPORAL_ADDRESS": address})
    hint = end.stderr.splitlines()[-1]
    assert (end.code, hint.endswith("The request may have arrived: run the same command again")) == (3, True), end


def test_doctor_with_an_unknown_namespace(harness):
    """A failed row of its own beside what is well."""
    end = harness.run("doctor", "--json", env={**harness.env, "TEMPORAL_NAMESPACE": "typo"})
    assert end.code == 2, end
    levels = {row["check"]: row["level"] for row in end.json["checks"]}
    assert levels == {"configuration": "ok", "Temporal": "ok", "namespace": "fail"}


def test_a_worker_with_an_unknown_namespace(harness):
    """It says so and ends, as everything else does; it never says that it runs."""
    env = {**harness.env, "MEMBERFLOW_CLUSTERS": str(harness.clusters_file), "TEMPORAL_NAMESPACE": "typo"}
    end = harness.run("worker", env=env)
    assert (end.code, "has no namespace 'typo'" in end.stderr, "worker started" in end.stderr) == (2, True, False), end


async def test_a_server_that_dies_between_two_calls(tmp_path):
    """A call on an open connection that fails is as good as no connection."""
    server = DevServer(tmp_path)
    client = await server.start(quiet_runtime())
    server.kill()
    with pytest.raises(RPCError) as caught:
        await client.get_workflow_handle("x").describe()
    error = to_command_error(caught.value)
    assert (error.code, "is out of reach" in error.message) == (UNAVAILABLE, True)


async def test_an_apply_whose_server_stays_away(tmp_path, monkeypatch, capsys):
    """As with one change: it is said once, and in the end the command ends. The apply goes on without it."""
    monkeypatch.setattr(follow, "_OUTAGE_REPORT_DELAY", 0.1)
    monkeypatch.setattr(follow, "_OUTAGE_TIMEOUT", 11.0)  # one call takes up to 10: the SDK tries again
    server = DevServer(tmp_path)
    client = await server.start(quiet_runtime())
    handle = client.get_workflow_handle(apply_id("prod"))
    server.kill()
    with pytest.raises(CommandError) as left:
        await follow_on_terminal(client, handle)
    assert (left.value.code, "is out of reach" in left.value.message) == (UNAVAILABLE, True)
    assert capsys.readouterr().err.count("is out of reach") == 1


@pytest.mark.parametrize(
    ("status", "code"),
    [
        (RPCStatusCode.DEADLINE_EXCEEDED, UNAVAILABLE),
        (RPCStatusCode.CANCELLED, UNAVAILABLE),
        (RPCStatusCode.PERMISSION_DENIED, USAGE),
        (RPCStatusCode.UNAUTHENTICATED, USAGE),
        (RPCStatusCode.NOT_FOUND, FAILED),
        (RPCStatusCode.INVALID_ARGUMENT, FAILED),
    ],
)
def test_what_temporal_s_codes_mean(status, code):
    """Whoever is not let in looks at the key first; the rest is told as it came."""
    error = to_command_error(RPCError("so it is", status, b""))
    assert (error.code, "so it is" in error.message) == (code, True)
    assert ("TEMPORAL_API_KEY" in error.hint) is (code == USAGE)


class NobodyMayIn(grpc.GenericRpcHandler):
    """Answers every call as a server does that knows no such key."""

    def service(self, _):
        def refuse(_, context):
            context.abort(grpc.StatusCode.UNAUTHENTICATED, "invalid API key")

        return grpc.unary_unary_rpc_method_handler(refuse)


def test_a_key_that_nobody_knows(harness):
    """Exit 2: the server was reached, and another address would not help."""
    server = grpc.server(futures.ThreadPoolExecutor(2), handlers=[NobodyMayIn()])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    env = {**harness.env, "TEMPORAL_ADDRESS": f"127.0.0.1:{port}", "MEMBERFLOW_CLUSTERS": str(harness.clusters_file)}
    end, worker = harness.run("status", "prod", "--json", env=env), harness.run("worker", env=env)
    server.stop(None)
    assert (end.code, worker.code) == (2, 2), (end, worker)
    assert "TEMPORAL_API_KEY" in error_of(end)
    assert "TEMPORAL_API_KEY" in worker.stderr


def test_what_nobody_expected(harness):
    """Traceback and one object, and the exit code that scripts know; not that of a crash."""
    program = """
import sys
from memberflow import __main__ as cli
from memberflow.cli import options

@cli.app.command()
def boom(json: options.Json = False):
    raise KeyError("lost")

sys.argv = ["memberflow", "boom", "--json"]
cli.main()
"""
    ran = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False)
    assert (ran.returncode, "Traceback" in ran.stderr) == (1, True), ran
    assert json.loads(ran.stdout)["error"] == "unexpected error: KeyError: 'lost'"


def test_an_interrupt_while_the_commands_load():
    """Ctrl-C right after Enter gives the exit code of an interrupt, and no traceback."""
    program = """
import runpy, signal, sys
signal.signal(signal.SIGINT, signal.default_int_handler)
sys.addaudithook(lambda event, args: event == "import" and args[0] == "typer" and signal.raise_signal(signal.SIGINT))
runpy.run_module("memberflow", run_name="__main__")
"""
    ran = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False)
    assert (ran.returncode, ran.stderr) == (130, ""), ran


# ---- workers ----


def test_a_worker_that_has_just_died(dedicated):
    """Temporal lists it for a minute more: everybody who asks hears soon that nobody answers, and why."""
    new = dedicated.join_until_added()
    cancelled = dedicated.real.new_member().name
    queued = dedicated.run(
        "join", dedicated.cluster, cancelled, "--peer-url", "http://127.0.0.1:9", "--no-wait", "--json"
    )
    assert queued.code == 0, queued
    dedicated.kill()
    started = time.monotonic()
    asked = {
        name: dedicated.command(*args, "--json")
        for name, args in {
            "status": ("status", dedicated.cluster),
            "plan": ("remove", dedicated.cluster, "etcd-1", "--dry-run"),
            "doctor": ("doctor",),
            "cancel": ("cancel", dedicated.cluster, cancelled, "--requested-by", "dora"),
        }.items()
    }
    ends = {name: command.wait(60) for name, command in asked.items()}
    assert time.monotonic() - started < 2 * SOON
    assert {end.code for end in ends.values()} == {3}, [str(end) for end in ends.values()]
    rows = {row["check"]: row["level"] for row in ends.pop("doctor").json["checks"]}
    assert (rows["workers"], rows["clusters"]) == ("ok", "fail")
    told = {name: error_of(end) for name, end in ends.items()}
    assert "no worker answered" in told["status"]
    assert "nothing was started" not in "".join(told.values())
    assert "Temporal keeps the cancel" in told["cancel"]
    unasked = dedicated.run("env", dedicated.cluster, new.name, "--json")
    assert (unasked.code, "no worker answers for the handover" in error_of(unasked)) == (3, True), unasked
    dedicated.start()
    end = dedicated.run("watch", dedicated.cluster, cancelled, "--json")
    assert (end.code, end.json["outcome"]) == (1, "cancelled"), end
    assert end.json["reason"] == "cancelled by dora"
    assert dedicated.run("cancel", dedicated.cluster, new.name).code == 0


def test_a_cancel_that_no_worker_has_heard(dedicated):
    """From that moment on the handover is dead, for `env` and for whoever attaches; the next worker rolls back."""
    new = dedicated.join_until_added()
    join = ("join", dedicated.cluster, new.name, "--peer-url", new.peer_url, "--json", "--until", "added")
    dedicated.kill()
    assert dedicated.run("cancel", dedicated.cluster, new.name).code == 3
    dead = dedicated.run("env", dedicated.cluster, new.name, "--json")
    assert (dead.code, "is being cancelled" in error_of(dead)) == (1, True), dead
    attached = dedicated.run(*join, "--timeout", "0s")  # one look
    assert (attached.code, attached.json["outcome"]) == (4, "started"), attached
    dedicated.start()
    end = dedicated.run("watch", dedicated.cluster, new.name, "--json")
    assert (end.code, end.json["outcome"]) == (1, "cancelled"), end
    assert len(dedicated.real.member_list()) == 3


def test_a_queue_that_no_worker_serves(dedicated):
    """The cluster's own task queue: a question says so at once, and a join waits for a worker and goes on with it."""
    site = f"{dedicated.cluster}-far"
    dedicated.write(site, more='task_queue = "far-away"')
    join = dedicated.command("join", site, *A_JOIN, "--until", "added", "--json")
    questions = (("status", site), ("join", site, *A_JOIN, "--dry-run"), ("doctor",))
    asked = [dedicated.command(*args, "--json") for args in questions]
    says = "no worker polls the task queue 'far-away' of this cluster: `memberflow worker --serve far-away`"
    eventually(lambda: says in join.stderr_so_far(), "the join to say what is missing", SOON)
    status, plan, doctor = (command.wait(60) for command in asked)
    for end in (status, plan):
        assert (end.code, "NoWorker" in error_of(end)) == (3, True), end
    assert doctor.code == 3, doctor
    row = next(row for row in doctor.json["checks"] if row["check"] == f"cluster {site}")
    assert (row["ok"], "'far-away'" in row["verdict"]) == (False, True)
    dedicated.serve("far-away")
    end = join.wait(60)
    assert (end.code, end.json["outcome"]) == (0, "added"), end


def test_steering_where_no_worker_has_been_for_long(harness):
    """A change on a queue that nobody polls: the answer takes no time-out."""
    env = {**harness.env, "MEMBERFLOW_TASK_QUEUE": f"nobody-{free_port()}"}
    workflow_id = "memberflow:prod:join:lonely"
    request = '{"cluster": "prod", "name": "lonely", "peer_urls": ["http://127.0.0.1:1"]}'
    args = ("--workflow-id", workflow_id, "--type", "JoinMember", "--task-queue", env["MEMBERFLOW_TASK_QUEUE"])
    harness.temporal("workflow", "start", *args, "--input", request)
    started = time.monotonic()
    end = harness.run("cancel", "prod", "lonely", "--json", env=env)
    assert time.monotonic() - started < SOON
    assert (end.code, "Temporal keeps the cancel" in error_of(end)) == (3, True), end
    harness.terminate(workflow_id)


# ---- a rollback ----


def test_a_handover_dies_when_the_rollback_begins(harness, tmp_path):
    """Neither `env` nor a join that attaches gives it out, however long the rollback takes."""
    cluster = harness.cluster()
    join = cluster.join(cluster.new_member())
    join.member_env()
    cluster.inject(Fault("MemberRemove", "refuse", times=None))
    workflow_id = cluster.workflow_id(join.new)
    harness.cancel(workflow_id)
    eventually(lambda: harness.view(workflow_id)["stage"] == "rollback", "the rollback")
    dead = harness.run("env", cluster.name, join.new.name, "--json")
    assert (dead.code, "its values must not be used" in error_of(dead)) == (1, True), dead
    file = tmp_path / "late.env"
    late = ("--peer-url", join.new.peer_url, "--env-file", str(file), "--until", "added", "--timeout", "2s", "--json")
    attached = harness.run("join", cluster.name, join.new.name, *late)
    assert (attached.code, attached.json["outcome"], file.exists()) == (4, "started", False), attached
    for relay in cluster.relays.values():
        relay.faults.clear()
    end = join.wait()
    assert (end.code, end.json["outcome"]) == (1, "cancelled"), end
