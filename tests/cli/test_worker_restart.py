"""A running worker exits once its credentials or Temporal's certificate have been rejected for a minute in total."""

from __future__ import annotations

import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import Mock

import pytest
import trustme
from temporalio.client import Client
from temporalio.service import TLSConfig

from memberflow.client import rejection
from memberflow.client.connect import connect, workflow_pollers
from memberflow.settings import Settings, quiet_runtime
from support.harness.core import eventually
from support.harness.reverse_proxy import ReverseProxy, close_connection, error_page, forward_to, server_tls
from support.harness.worker_process import WorkerProcess
from worker import _Shutdown

HOST = "127.0.0.1"
NOW = datetime.now(UTC)
CA = trustme.CA()
SERVER = CA.issue_cert(HOST)
CLIENT = CA.issue_cert("worker")


class StillRunning(Exception):
    """The last phase has ended without a rejection."""


def proxy_settings(phase: str, temporal_address: str):
    forward = forward_to(temporal_address)
    return {
        "ok": (forward, server_tls(SERVER, CA)),
        "token": (error_page(401), server_tls(SERVER, CA)),
        "redirect": (error_page(302), server_tls(SERVER, CA)),
        "nginx": (error_page(400, b"<html>The SSL certificate error</html>"), server_tls(SERVER, CA)),
        "unrouted": (error_page(200), server_tls(SERVER, CA)),
        "client": (forward, server_tls(SERVER, trustme.CA())),
        "ca": (forward, server_tls(trustme.CA().issue_cert(HOST), CA)),
        "name": (forward, server_tls(CA.issue_cert("temporal.example"), CA)),
        "down": (close_connection, None),
        "page": (error_page(503), server_tls(SERVER, CA)),
        "expired": (forward, server_tls(CA.issue_cert(HOST, not_after=NOW - timedelta(days=1)), CA)),
        "early": (forward, server_tls(CA.issue_cert(HOST, not_before=NOW + timedelta(days=1)), CA)),
    }[phase]


@pytest.mark.parametrize(
    ("phases", "cause"),
    [
        ("token token token", "HTTP status 401"),
        ("client client client", "client certificate"),
        ("redirect redirect redirect", "HTTP status 302"),
        ("nginx unrouted nginx nginx", "HTTP status 400"),
        ("ca ca ca", "unknown CA"),
        ("name name name", "another name"),
        ("token down client page expired ca", "unknown CA"),
        ("client client ok ca ca ok token token", None),
        ("ca ca down page expired early", None),
    ],
)
async def test_rejections_add_up_until_a_request_succeeds(server, monkeypatch, phases, cause):
    """Each phase lasts for one check, and the minute is shortened to the two intervals between three checks."""
    remaining = phases.split()
    check_access = rejection._check_access
    tls = TLSConfig(CA.cert_pem.bytes(), None, CLIENT.cert_chain_pems[0].bytes(), CLIENT.private_key_pem.bytes())

    async def check_in_next_phase(*arguments):
        if not remaining:
            raise StillRunning
        proxy.restart(*proxy_settings(remaining.pop(0), server.address))
        await check_access(*arguments)  # this request may still be sent on the old connection
        return await check_access(*arguments)

    monkeypatch.setattr(rejection, "_CHECK_INTERVAL", 0.01)
    monkeypatch.setattr(rejection, "_REJECTION_TIMEOUT", 0.02)
    monkeypatch.setattr(rejection, "_check_access", check_in_next_phase)
    with ReverseProxy(*proxy_settings("ok", server.address)) as proxy:
        settings = Settings("", Path(), {"target_host": proxy.address, "tls": tls})
        waiting = rejection.wait_for_rejection(await connect(settings), settings)
        if cause:
            assert cause in (await waiting).message
        else:
            with pytest.raises(StillRunning):
                await waiting
    assert remaining == []


async def test_worker_exits_a_minute_after_temporals_ca_is_renewed_and_its_successor_starts(harness, tmp_path):
    ca_file = tmp_path / "ca.crt"
    CA.cert_pem.write_to_path(ca_file)
    env = {"MEMBERFLOW_TASK_QUEUE": "renewed-ca", "TEMPORAL_TLS_SERVER_CA_CERT_PATH": str(ca_file)}
    forward = forward_to(harness.server.address)
    with ReverseProxy(forward, server_tls(SERVER)) as proxy:
        worker, successor = (WorkerProcess(tmp_path, proxy.address, harness.clusters_file, env) for _ in range(2))
        try:
            worker.start()
            assert await workflow_pollers(harness.server.client, "renewed-ca", 60), worker.log_text()
            new_ca = trustme.CA()
            new_ca.cert_pem.write_to_path(ca_file)
            renewed_at = time.monotonic()
            proxy.restart(forward, server_tls(new_ca.issue_cert(HOST)))
            assert worker.process.wait(120) == 3, worker.log_text()
            assert time.monotonic() - renewed_at > 60
            assert "server certificate from an unknown CA" in worker.fatal_error()
            successor.start()
            eventually(lambda: "worker started" in successor.log_text(), "the successor to start")
        finally:
            worker.kill()
            successor.kill()


async def test_worker_exits_with_3_after_a_minute_of_redirects(harness, tmp_path):
    """A command exits with code 1 after such a response, but a supervisor has to restart the worker."""
    with ReverseProxy(forward_to(harness.server.address)) as proxy:
        worker = WorkerProcess(tmp_path, proxy.address, harness.clusters_file, {"MEMBERFLOW_TASK_QUEUE": "redirected"})
        try:
            worker.start()
            assert await workflow_pollers(harness.server.client, "redirected", 60), worker.log_text()
            proxy.restart(error_page(302))
            assert worker.process.wait(120) == 3, worker.log_text()
            assert "a proxy responded with HTTP status 302" in worker.fatal_error()
        finally:
            worker.kill()


@pytest.mark.parametrize("status", [404, 400])
async def test_worker_that_the_sdk_stops_reports_the_proxys_page(monkeypatch, status):
    """The SDK takes a minute to give up, so the error of a connection stands in for that of a poll."""
    monkeypatch.setattr(_Shutdown, "fail", fail := Mock())
    with ReverseProxy(error_page(status)) as proxy, pytest.raises(RuntimeError) as caught:
        await Client.connect(proxy.address, runtime=quiet_runtime())
    error = RuntimeError("Workflow worker failed")
    error.__cause__ = caught.value
    await _Shutdown(Settings("", Path(), {"target_host": proxy.address})).on_fatal_error(error)
    [failure] = fail.call_args.args
    assert failure.exit_code == 3
    assert failure.message.endswith(f"a proxy responded with HTTP status {status}")
    assert "TEMPORAL_ADDRESS" in failure.hint
