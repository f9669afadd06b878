"""A missing Temporal, namespace or worker is reported promptly, with the right exit code and no traceback."""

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
from memberflow.client.error_conversion import to_command_error
from memberflow.client.errors import FAILED, UNAVAILABLE, USAGE, CommandError
from memberflow.local.processes import free_port
from memberflow.payloads.ids import apply_id, change_id
from memberflow.settings import quiet_runtime
from support.harness.core import eventually
from support.harness.dev_server import DevServer
from support.harness.relay import Fault

# Seconds within which a missing dependency must be reported, including interpreter startup.
FAIL_FAST_TIMEOUT = 25
# `cancel` keeps waiting for this many seconds after it has reported that no worker is responding.
CANCEL_EXTRA_WAIT = 10

JOIN_ARGS = ("n", "--peer-url", "http://127.0.0.1:1")


def error_of(result):
    """Return the error and its hint, after checking that stderr and the JSON object agree."""
    assert result.json["code"] == result.code, result
    assert result.json["error"] in result.stderr, result
    assert "Traceback" not in result.stderr, result
    return f"{result.json['error']} {result.json['hint']}"


@pytest.mark.parametrize(
    "command",
    [
        ("join", "prod", *JOIN_ARGS),
        ("join", "prod", *JOIN_ARGS, "--dry-run"),
        ("status", "prod"),
        ("watch", "prod", "n"),
        ("env", "prod", "n"),
        ("cancel", "prod", "n"),
        ("changes", "prod"),
    ],
)
def test_unknown_namespace_exits_with_2(harness, command):
    """The error names the variable. It must not be mistaken for a change that does not exist."""
    result = harness.run(*command, "--json", env={**harness.env, "TEMPORAL_NAMESPACE": "typo"})
    assert result.code == 2, result
    message = error_of(result)
    assert "has no namespace 'typo'" in message
    assert "TEMPORAL_NAMESPACE" in message


def test_interrupt_while_connecting_reports_nothing_started(harness):
    """The server accepts the connection and never responds."""
    with socket.create_server(("127.0.0.1", 0)) as hanging_server:
        address = f"127.0.0.1:{hanging_server.getsockname()[1]}"
        join = harness.command("join", "prod", *JOIN_ARGS, env={**harness.env, "TEMPORAL_ADDRESS": address})
        eventually(lambda: "Connecting to Temporal" in join.stderr_so_far(), "the connection")
        join.interrupt()
        result = join.wait(FAIL_FAST_TIMEOUT)
    assert result.code == 130, result
    assert result.stderr.splitlines()[-1] == "Error: interrupted; nothing was started", result


def test_lost_start_response_is_reported_as_in_doubt(harness):
    with rejecting_proxy(harness.server.address, StartWorkflowExecution=grpc.StatusCode.UNAVAILABLE) as (address, _):
        result = harness.run("join", "prod", *JOIN_ARGS, "--no-wait", env={**harness.env, "TEMPORAL_ADDRESS": address})
    hint = result.stderr.splitlines()[-1]
    note = "Temporal may have received the request; it is safe to run the same command again"
    assert result.code == 3, result
    assert hint.endswith(note), result


def test_doctor_reports_unknown_namespace_as_separate_check(harness):
    result = harness.run("doctor", "--json", env={**harness.env, "TEMPORAL_NAMESPACE": "typo"})
    assert result.code == 2, result
    levels = {check["check"]: check["level"] for check in result.json["checks"]}
    assert levels == {"configuration": "ok", "Temporal": "ok", "namespace": "fail"}


def test_worker_exits_on_unknown_namespace(harness):
    """It never logs that it has started."""
    env = {**harness.env, "MEMBERFLOW_CLUSTERS": str(harness.clusters_file), "TEMPORAL_NAMESPACE": "typo"}
    result = harness.run("worker", env=env)
    assert result.code == 2, result
    assert "has no namespace 'typo'" in result.stderr, result
    assert "worker started" not in result.stderr, result


async def test_request_to_killed_server_maps_to_unavailable(tmp_path):
    server = DevServer(tmp_path)
    client = await server.start(quiet_runtime())
    server.kill()
    with pytest.raises(RPCError) as caught:
        await client.get_workflow_handle("x").describe()
    error = to_command_error(caught.value)
    assert error.exit_code == UNAVAILABLE
    assert "is unreachable" in error.message


async def test_following_an_apply_gives_up_after_long_outage(tmp_path, monkeypatch, capsys):
    """The outage is reported once. The apply itself continues without the command."""
    monkeypatch.setattr(follow, "_OUTAGE_REPORT_DELAY", 0.1)
    monkeypatch.setattr(follow, "_OUTAGE_TIMEOUT", 11.0)  # with SDK retries, one request takes up to 10 s
    server = DevServer(tmp_path)
    client = await server.start(quiet_runtime())
    handle = client.get_workflow_handle(apply_id("prod"))
    server.kill()
    with pytest.raises(CommandError) as caught:
        await follow_on_terminal(client, handle)
    assert caught.value.exit_code == UNAVAILABLE
    assert "is unreachable" in caught.value.message
    assert capsys.readouterr().err.count("is unreachable") == 1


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
def test_grpc_status_maps_to_exit_code(status, code):
    """The server's message is preserved, and access errors point to the API key."""
    error = to_command_error(RPCError("server message", status, b""))
    assert error.exit_code == code
    assert "server message" in error.message
    assert ("TEMPORAL_API_KEY" in error.hint) is (code == USAGE)


class RejectingHandler(grpc.GenericRpcHandler):
    """Rejects every request, like a server that does not know the API key."""

    def service(self, _):
        def refuse(_, context):
            context.abort(grpc.StatusCode.UNAUTHENTICATED, "invalid API key")

        return grpc.unary_unary_rpc_method_handler(refuse)


def test_invalid_api_key_exits_with_2_except_in_a_worker(harness):
    """The server was reached, so this is a configuration error. A worker must still be restarted by its supervisor."""
    server = grpc.server(futures.ThreadPoolExecutor(2), handlers=[RejectingHandler()])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    env = {**harness.env, "TEMPORAL_ADDRESS": f"127.0.0.1:{port}", "MEMBERFLOW_CLUSTERS": str(harness.clusters_file)}
    result, worker = harness.run("status", "prod", "--json", env=env), harness.run("worker", env=env)
    server.stop(None)
    assert result.code == 2, (result, worker)
    assert worker.code == 3, (result, worker)
    assert result.json["error"].endswith("denied access: invalid API key"), result
    for word in ("TEMPORAL_API_KEY", "expired", "namespace 'default'", "`write`"):
        assert word in error_of(result)
    assert "TEMPORAL_API_KEY" in worker.stderr


def test_unexpected_exception_prints_traceback_and_json(harness):
    """The exit code is the documented 1."""
    program = """
import sys
from memberflow.cli import main as cli
from memberflow.cli import options

@cli.app.command()
def boom(json: options.Json = False):
    raise KeyError("lost")

sys.argv = ["memberflow", "boom", "--json"]
cli.run_command()
"""
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == 1, result
    assert "Traceback" in result.stderr, result
    assert json.loads(result.stdout)["error"] == "unexpected KeyError: 'lost'"


def test_interrupt_during_imports_exits_with_130():
    """Ctrl-C right after Enter must not print a traceback."""
    program = """
import runpy, signal, sys
signal.signal(signal.SIGINT, signal.default_int_handler)
sys.addaudithook(lambda event, args: event == "import" and args[0] == "typer" and signal.raise_signal(signal.SIGINT))
runpy.run_module("memberflow", run_name="__main__")
"""
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == 130, result
    assert result.stderr == "", result


# ---- Workers ----


def test_recently_killed_worker_is_reported_promptly(dedicated):
    """Temporal lists it as a poller for another minute, so commands must notice that it does not respond."""
    new = dedicated.join_until_added()
    cancelled = dedicated.real.new_member().name
    queued = dedicated.run(
        "join", dedicated.cluster, cancelled, "--peer-url", "http://127.0.0.1:9", "--no-wait", "--json"
    )
    assert queued.code == 0, queued
    dedicated.kill()
    started_at = time.monotonic()
    commands = {
        name: dedicated.command(*args, "--json")
        for name, args in {
            "status": ("status", dedicated.cluster),
            "plan": ("remove", dedicated.cluster, "etcd-1", "--dry-run"),
            "doctor": ("doctor",),
            "cancel": ("cancel", dedicated.cluster, cancelled, "--requested-by", "dora"),
        }.items()
    }
    results = {name: command.wait(60) for name, command in commands.items()}
    assert time.monotonic() - started_at < 2 * FAIL_FAST_TIMEOUT + CANCEL_EXTRA_WAIT
    assert {result.code for result in results.values()} == {3}, [str(result) for result in results.values()]
    levels = {check["check"]: check["level"] for check in results.pop("doctor").json["checks"]}
    assert levels["workers"] == "ok"
    assert levels["clusters"] == "fail"
    message = {name: error_of(result) for name, result in results.items()}
    assert "no worker responded" in message["status"]
    assert "nothing was started" not in "".join(message.values()).lower()
    assert "the cancellation stays pending" in message["cancel"]
    env_result = dedicated.run("env", dedicated.cluster, new.name, "--json")
    assert env_result.code == 3, env_result
    assert "no worker responded to the progress query" in error_of(env_result), env_result
    dedicated.start()
    result = dedicated.run("watch", dedicated.cluster, cancelled, "--json")
    assert result.code == 1, result
    assert result.json["outcome"] == "cancelled", result
    assert result.json["reason"] == "cancelled by dora"
    assert dedicated.run("cancel", dedicated.cluster, new.name).code == 0


def test_env_succeeds_at_its_first_try_after_a_worker_restart(dedicated):
    """Temporal keeps a query for the worker that has cached the join, if that worker has polled within seconds."""
    new = dedicated.join_until_added()
    first_worker = dedicated.worker
    try:
        dedicated.start()  # before the kill, so that a slow start does not use up those seconds
        assert dedicated.harness.view(change_id(dedicated.cluster, "join", new.name))["stage"] == "sync"
    finally:
        first_worker.kill()
    result = dedicated.run("env", dedicated.cluster, new.name, "--operation", "join", "--json")
    assert result.code == 0, result
    assert result.json["ETCD_NAME"] == new.name, result
    assert dedicated.run("cancel", dedicated.cluster, new.name).code == 0


def test_watch_keeps_its_timeout_while_temporal_turns_queries_away(harness):
    """Without a worker, Temporal responds this way while another command's query is waiting, and the SDK retries."""
    cluster = harness.cluster()
    new = cluster.new_member()
    assert harness.run("join", cluster.name, new.name, "--peer-url", new.peer_url, "--until", "added").code == 0
    with rejecting_proxy(harness.server.address, QueryWorkflow=grpc.StatusCode.RESOURCE_EXHAUSTED) as (address, _):
        env = {**harness.env, "TEMPORAL_ADDRESS": address}
        started_at = time.monotonic()
        result = harness.run("watch", cluster.name, new.name, "--timeout", "1s", env=env)
        assert time.monotonic() - started_at < 12
    assert result.code == 4, result
    assert harness.run("cancel", cluster.name, new.name).code == 0


def test_pending_cancellation_invalidates_member_env(dedicated):
    """Neither `env` nor an attaching join provides it, and the next worker rolls the join back."""
    new = dedicated.join_until_added()
    join = ("join", dedicated.cluster, new.name, "--peer-url", new.peer_url, "--json", "--until", "added")
    dedicated.kill()
    assert dedicated.run("cancel", dedicated.cluster, new.name).code == 3
    env_result = dedicated.run("env", dedicated.cluster, new.name, "--json")
    assert env_result.code == 1, env_result
    assert "is being cancelled" in error_of(env_result), env_result
    attached = dedicated.run(*join, "--timeout", "0s")  # poll once
    assert attached.code == 4, attached
    assert attached.json["outcome"] == "started", attached
    dedicated.start()
    result = dedicated.run("watch", dedicated.cluster, new.name, "--json")
    assert result.code == 1, result
    assert result.json["outcome"] == "cancelled", result
    assert len(dedicated.real.member_list()) == 3


def test_cluster_task_queue_without_worker(dedicated):
    """Inspections fail immediately. A join waits, and continues once a worker polls the queue."""
    site = f"{dedicated.cluster}-far"
    dedicated.write(site, more='task_queue = "far-away"')
    join = dedicated.command("join", site, *JOIN_ARGS, "--until", "added", "--json")
    inspections = (("status", site), ("join", site, *JOIN_ARGS, "--dry-run"), ("doctor",))
    commands = [dedicated.command(*args, "--json") for args in inspections]
    message = "no worker is polling this cluster's task queue 'far-away'; run `memberflow worker --serve far-away`"
    eventually(lambda: message in join.stderr_so_far(), "the join to report the missing worker", FAIL_FAST_TIMEOUT)
    status, plan, doctor = (command.wait(60) for command in commands)
    for result in (status, plan):
        assert result.code == 3, result
        assert result.json["reason_code"] == "NoWorker", result
        assert "NoWorker" in error_of(result), result
    assert doctor.code == 3, doctor
    check = next(check for check in doctor.json["checks"] if check["check"] == f"cluster {site}")
    assert check["ok"] is False
    assert "'far-away'" in check["message"]
    dedicated.serve("far-away")
    result = join.wait(60)
    assert result.code == 0, result
    assert result.json["outcome"] == "added", result


def test_repeated_cancel_of_an_apply_does_not_succeed_without_a_worker(dedicated, tmp_path):
    """Only a worker can tell whether a cancelled apply has completed a change."""
    new, members = dedicated.real.new_member(), tmp_path / "members.txt"
    members.write_text(f"{new.name} {new.peer_url}\n")
    assert dedicated.run("apply", dedicated.cluster, "--from", str(members), "--member", new.name).code == 0
    assert dedicated.run("cancel", dedicated.cluster).code == 0
    dedicated.kill()
    result = dedicated.run("cancel", dedicated.cluster, "--json")
    assert result.code == 3, result
    assert result.json["reason_code"] == "NoWorker", result


def test_cancel_without_any_worker_fails_fast(harness):
    env = {**harness.env, "MEMBERFLOW_TASK_QUEUE": f"nobody-{free_port()}"}
    workflow_id = "memberflow:prod:join:lonely"
    request = '{"cluster": "prod", "name": "lonely", "peer_urls": ["http://127.0.0.1:1"]}'
    args = ("--workflow-id", workflow_id, "--type", "JoinMember", "--task-queue", env["MEMBERFLOW_TASK_QUEUE"])
    harness.temporal("workflow", "start", *args, "--input", request)
    started_at = time.monotonic()
    result = harness.run("cancel", "prod", "lonely", "--json", env=env)
    assert time.monotonic() - started_at < FAIL_FAST_TIMEOUT + CANCEL_EXTRA_WAIT
    assert result.code == 3, result
    assert "the cancellation stays pending" in error_of(result), result
    harness.terminate(workflow_id)


# ---- Rollback ----


def test_rollback_invalidates_member_env_immediately(harness, tmp_path):
    """Neither `env` nor an attaching join provides it, however long the rollback takes."""
    cluster = harness.cluster()
    join = cluster.join(cluster.new_member())
    join.member_env()
    cluster.inject(Fault("MemberRemove", "refuse", times=None))
    workflow_id = cluster.workflow_id(join.new)
    harness.cancel(workflow_id)
    eventually(lambda: harness.view(workflow_id)["stage"] == "rollback", "the rollback")
    env_result = harness.run("env", cluster.name, join.new.name, "--json")
    assert env_result.code == 1, env_result
    assert "the member env must not be used" in error_of(env_result), env_result
    file = tmp_path / "late.env"
    late = ("--peer-url", join.new.peer_url, "--env-file", str(file), "--until", "added", "--timeout", "2s", "--json")
    attached = harness.run("join", cluster.name, join.new.name, *late)
    assert attached.code == 4, attached
    assert attached.json["outcome"] == "started", attached
    assert not file.exists(), attached
    for relay in cluster.relays.values():
        relay.faults.clear()
    result = join.wait()
    assert result.code == 1, result
    assert result.json["outcome"] == "cancelled", result


def test_ok_to_stop_fails_if_open_changes_cannot_be_looked_up(harness, dedicated):
    command, denied = ("ok-to-stop", dedicated.cluster, "etcd-1", "--json"), grpc.StatusCode.PERMISSION_DENIED
    assert dedicated.run(*command).code == 0
    with rejecting_proxy(harness.server.address, ListWorkflowExecutions=denied) as (address, _):
        result = harness.run(*command, env={**dedicated.env, "TEMPORAL_ADDRESS": address})
    assert result.code == 3, result
    assert result.json["ok"] is False, result
    assert result.json["reason_code"] == "VisibilityUnavailable", result
    dedicated.stop()
    with rejecting_proxy(harness.server.address, DescribeWorkflowExecution=denied) as (dedicated.address, _):
        dedicated.start()
        result, status = dedicated.run(*command), dedicated.run("status", dedicated.cluster, "--json")
        dedicated.stop()
    assert result.code == 3, result
    assert result.json["ok"] is False, result
    assert result.json["reason_code"] == "LockUnknown", result
    assert status.json["lock"] is None, status
    assert [w["code"] for w in status.json["warnings"]] == ["LockUnknown"], status
