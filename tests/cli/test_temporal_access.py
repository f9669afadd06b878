"""Temporal rejects the credentials of a command or a worker. `deploy/test_secured_server.py` uses a real server."""

from __future__ import annotations

import asyncio
import ssl
import time
from contextlib import suppress
from socketserver import BaseRequestHandler, TCPServer
from threading import Thread

import grpc
import pytest
import trustme
from rejecting_proxy import rejecting_proxy
from temporalio.client import Client
from temporalio.service import TLSConfig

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


class HandshakeHandler(BaseRequestHandler):
    """Closes the first `server.silent` connections after the handshake, and then requires a client certificate."""

    def handle(self) -> None:
        self.server.connections += 1
        is_silent = self.server.connections <= self.server.silent
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.verify_mode = ssl.CERT_NONE if is_silent else ssl.CERT_REQUIRED
        context.set_alpn_protocols(["h2"])
        self.server.certificate.configure_cert(context)
        # The socket stays open, because closing it with unread data would reset the connection and hide the alert.
        with suppress(OSError):
            context.wrap_socket(self.request.dup(), server_side=True).close()
        with suppress(OSError):
            while not is_silent and self.request.recv(4096):
                pass


@pytest.mark.parametrize(("silent", "connections", "code"), [(3, 4, USAGE), (99, 10, UNAVAILABLE)])
async def test_connection_that_closes_before_the_alert_is_opened_again(tmp_path, silent, connections, code):
    ca = trustme.CA()
    with TCPServer(("127.0.0.1", 0), HandshakeHandler) as server:
        server.certificate, server.silent, server.connections = ca.issue_cert("127.0.0.1"), silent, 0
        Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        options = {"target_host": f"127.0.0.1:{server.server_address[1]}", "tls": TLSConfig(ca.cert_pem.bytes())}
        with pytest.raises(CommandError) as caught:
            await connect(Settings("", tmp_path, options))
        await asyncio.to_thread(server.shutdown)
    error = caught.value
    assert error.exit_code == code, error
    assert server.connections == connections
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
    assert "denied access: rejected by the test proxy" in worker.process.last_lines(2)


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
