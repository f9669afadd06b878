"""Temporal rejects the credentials of a command or a worker. `deploy/test_secured_server.py` uses a real server."""

from __future__ import annotations

import time
from unittest.mock import AsyncMock

import grpc
import pytest
from rejecting_proxy import rejecting_proxy
from temporalio.client import Client

from memberflow.client.connect import connect
from memberflow.client.errors import UNAVAILABLE, USAGE, CommandError
from memberflow.monitoring.metrics import readiness_problem
from memberflow.settings import Settings, quiet_runtime
from support.harness.core import eventually
from support.harness.worker_process import WorkerProcess

DENIED = grpc.StatusCode.PERMISSION_DENIED
HANGING_PLUGIN = """
import asyncio, contextlib
from temporalio.plugin import SimplePlugin

@contextlib.asynccontextmanager
async def hang_at_shutdown():
    yield
    await asyncio.Event().wait()

plugin = SimplePlugin("hanging", run_context=hang_at_shutdown)
"""

# The errors of SDK 1.35, as recorded against Temporal 1.32. Which of the first three a rejected certificate causes is a
# race within the SDK, so only recorded ones make the number of attempts predictable.
AFTER_HANDSHAKE = (
    "Failed client connect: `get_system_info` call error after connection: Status { code: %s, source: "
    "Some(tonic::transport::Error(Transport, hyper::Error(%s))) }"
)
ALERT = AFTER_HANDSHAKE % (
    'Unknown, message: "transport error"',
    'Io, Custom { kind: InvalidData, error: "received fatal alert: CertificateRequired" }',
)
BROKEN_PIPE = AFTER_HANDSHAKE % (
    'Unknown, message: "transport error"',
    'Io, Custom { kind: BrokenPipe, error: "stream closed because of a broken pipe" }',
)
CLOSED = AFTER_HANDSHAKE % ('Cancelled, message: "operation was canceled"', 'Canceled, "connection closed"')
HANDSHAKE_CUT_SHORT = (
    "Failed client connect: Server connection error: tonic::transport::Error(Transport, ConnectError(Custom { kind: "
    'UnexpectedEof, error: "tls handshake eof" }))'
)


@pytest.mark.parametrize(
    ("errors", "code"),
    [([BROKEN_PIPE, CLOSED, ALERT], USAGE), ([CLOSED] * 10, UNAVAILABLE), ([HANDSHAKE_CUT_SHORT] * 10, UNAVAILABLE)],
)
async def test_connection_that_closes_before_the_alert_is_opened_again(tmp_path, monkeypatch, errors, code):
    sdk_connect = AsyncMock(side_effect=map(RuntimeError, errors))
    monkeypatch.setattr(Client, "connect", sdk_connect)
    with pytest.raises(CommandError) as caught:
        await connect(Settings("", tmp_path, {"target_host": "temporal:7233", "tls": True}))
    error = caught.value
    assert error.exit_code == code, error
    assert sdk_connect.call_count == len(errors)
    assert ("CertificateRequired" in error.message) is (code == USAGE)
    assert "certificate" in error.hint.partition("In an emergency")[0]


@pytest.mark.parametrize("may_describe_namespace", [True, False])
async def test_worker_that_may_not_describe_its_task_queues_is_ready_if_it_has_access(server, may_describe_namespace):
    denied = {"DescribeTaskQueue": DENIED} | ({} if may_describe_namespace else {"DescribeNamespace": DENIED})
    with rejecting_proxy(server.address, denied) as (address, _):
        problem = await readiness_problem(await Client.connect(address, runtime=quiet_runtime()), ["memberflow"])
    assert (problem is None) is may_describe_namespace, problem


def test_worker_exits_with_3_if_it_is_denied_its_namespace(harness):
    with rejecting_proxy(harness.server.address, DescribeNamespace=DENIED) as (address, _):
        env = {**harness.env, "TEMPORAL_ADDRESS": address, "MEMBERFLOW_CLUSTERS": str(harness.clusters_file)}
        result = harness.run("worker", env=env)
    assert result.code == 3, result
    assert "denied access: rejected by the test proxy" in result.stderr, result


def test_denied_worker_exits_even_if_its_shutdown_hangs(harness, tmp_path):
    """The exit takes a minute of denials, and at most 30 more seconds. The SDK itself hangs only sometimes."""
    (tmp_path / "hanging.py").write_text(HANGING_PLUGIN)
    env = {"MEMBERFLOW_TASK_QUEUE": "denied", "MEMBERFLOW_PLUGINS": "hanging:plugin", "PYTHONPATH": str(tmp_path)}
    refused = {}
    with rejecting_proxy(harness.server.address, refused) as (address, request_counts):
        worker = WorkerProcess(tmp_path, address, harness.clusters_file, env)
        worker.start()
        try:
            eventually(lambda: request_counts["PollActivityTaskQueue"], "the worker to poll")
            refused["DescribeNamespace"] = DENIED
            denied_at = time.monotonic()
            assert worker.process.wait(110) == 3
        finally:
            worker.kill()
    assert time.monotonic() - denied_at > 60
    assert "denied access: rejected by the test proxy" in worker.fatal_error()


def test_denial_says_that_the_change_continues_only_if_it_was_seen_open(harness):
    cluster = harness.cluster()
    join = cluster.join(cluster.new_member())
    join.member_env()
    watch = ("watch", cluster.name, join.new.name)
    refused = {}
    with rejecting_proxy(harness.server.address, refused) as (address, _):
        env = {**harness.env, "TEMPORAL_ADDRESS": address}
        watching = harness.command(*watch, "--json", env=env)
        eventually(lambda: "Waiting for" in watching.stderr_so_far(), "the change to be shown")
        refused["DescribeWorkflowExecution"] = DENIED
        while_open = watching.wait()

        del refused["DescribeWorkflowExecution"]
        refused["StartWorkflowExecution"] = DENIED
        join.start_member()
        assert join.wait().code == 0
        after_the_end = harness.run(*watch, "--json", env=env)
    assert while_open.code == 2, while_open
    assert "The change continues" in while_open.json["hint"], while_open
    assert while_open.json["hint"].endswith(f"`memberflow {' '.join(watch)}`"), while_open
    assert after_the_end.code == 2, after_the_end
    assert "continues" not in after_the_end.json["hint"], after_the_end


def test_doctor_does_not_blame_the_visibility_store_for_a_denial(harness):
    with rejecting_proxy(harness.server.address, ListWorkflowExecutions=DENIED) as (address, _):
        result = harness.run("doctor", "--json", env={**harness.env, "TEMPORAL_ADDRESS": address})
    assert result.code == 2, result
    assert "denied access" in result.stderr, result
    assert "visibility store" not in result.stderr, result
