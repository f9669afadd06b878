"""
The diagnosis of each failed connection to Temporal.

Every error comes from a real connection, so that these tests notice when the SDK changes its wording.
"""

from __future__ import annotations

import asyncio
import re
import shlex
import socket
import ssl
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from unittest.mock import AsyncMock
from uuid import uuid4

import grpc
import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.x509.oid import ExtendedKeyUsageOID
from rejecting_proxy import rejecting_proxy
from temporalio.client import Client
from temporalio.service import RPCError

from memberflow.client.connect import check_namespace, connect
from memberflow.client.error_conversion import to_command_error
from memberflow.client.errors import FAILED, UNAVAILABLE, USAGE, CommandError
from memberflow.client.temporal_errors import summarize_rpc_error
from memberflow.local.processes import free_port
from memberflow.monitoring.metrics import readiness_problem
from memberflow.settings import Settings, quiet_runtime, read_settings
from support.harness.core import eventually
from support.harness.reverse_proxy import ReverseProxy, close_connection, error_page, forward_to, reply_with, server_tls

HOST = "127.0.0.1"
NOW = datetime.now(UTC)
DAY = timedelta(days=1)
CA = trustme.CA(organization_name="memberflow", organization_unit_name="test")
# It has the same name, but a new key.
RENEWED_CA = trustme.CA(organization_name="memberflow", organization_unit_name="test")
SERVER = CA.issue_cert(HOST)
CLIENT = CA.issue_cert("caller")
CA_PEM = CA.cert_pem.bytes()
CERTIFICATE_PEM = CLIENT.cert_chain_pems[0].bytes()
KEY_PEM = CLIENT.private_key_pem.bytes()

PAGE = b"<html><body>Please try again later.</body></html>"
HTTP1_RESPONSE = b"HTTP/1.1 400 Bad Request\r\n\r\n"
HANDSHAKE_FAILURE_ALERT = b"\x15\x03\x03\x00\x02\x02\x28"
RUST_DUMP = re.compile(r"[{}]|::|\w\(|backtrace")
RUNTIME = quiet_runtime()


def issue(ca: trustme.CA, extension: x509.ExtensionType) -> trustme.LeafCert:
    """Issue a certificate that trustme cannot: it has only this extension and the host's name."""
    template = x509.load_pem_x509_certificate(SERVER.cert_chain_pems[0].bytes())
    builder = x509.CertificateBuilder(
        x509.load_pem_x509_certificate(ca.cert_pem.bytes()).subject,
        template.subject,
        template.public_key(),
        x509.random_serial_number(),
        NOW - DAY,
        NOW + DAY,
    )
    names = template.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    builder = builder.add_extension(names, critical=False).add_extension(extension, critical=False)
    certificate = builder.sign(serialization.load_pem_private_key(ca.private_key_pem.bytes(), None), hashes.SHA256())
    return trustme.LeafCert(SERVER.private_key_pem.bytes(), certificate.public_bytes(serialization.Encoding.PEM), [])


FOR_CLIENTS = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH])


def without_a_line(pem: bytes) -> bytes:
    """Return well-formed PEM with damaged contents."""
    lines = pem.splitlines(keepends=True)
    return b"".join(lines[:2] + lines[3:])


def tls_1_2(context: ssl.SSLContext) -> ssl.SSLContext:
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    return context


@pytest.fixture
def configure(monkeypatch, tmp_path):
    """Return a function that writes a profile. Its TLS settings are the contents of files, or else strings."""

    def configure(address: str, **tls: bytes | str) -> dict[str, str]:
        lines = ["[profile.default]", f'address = "{address}"', *(["[profile.default.tls]"] if tls else [])]
        for name, value in tls.items():
            if isinstance(value, bytes):
                (tmp_path / name).write_bytes(value)
                lines.append(f'{name}_path = "{tmp_path / name}"')
            else:
                lines.append(f'{name} = "{value}"')
        profile = tmp_path / "temporal.toml"
        profile.write_text("\n".join(lines))
        monkeypatch.setenv("TEMPORAL_CONFIG_FILE", str(profile))
        monkeypatch.delenv("TEMPORAL_ADDRESS", raising=False)
        return {"TEMPORAL_CONFIG_FILE": str(profile), "TEMPORAL_ADDRESS": ""}

    return configure


async def connection_error() -> CommandError:
    with pytest.raises(CommandError) as caught:
        await connect(read_settings(), RUNTIME)
    return caught.value


async def request_error(client: Client) -> CommandError:
    """Return the error of a request after the server has dropped the client's first connection."""
    with suppress(RPCError):  # this one may still be sent on the old connection
        await check_namespace(client, retry=False)
    with pytest.raises(RPCError) as caught:
        await check_namespace(client, retry=False)
    assert not RUST_DUMP.search(summarize_rpc_error(caught.value))
    return to_command_error(caught.value)


def assert_diagnosis(error: CommandError, code: int, message: str, hint: str, *, offers_dev_server: bool = False):
    assert error.exit_code == code, error
    assert message in error.message
    assert hint in error.hint
    assert ("dev server" in error.hint) is offers_dev_server, error.hint
    assert not RUST_DUMP.search(f"{error.message} {error.hint}"), error


# ---- Certificates ----

EXPIRED = {"not_before": NOW - 2 * DAY, "not_after": NOW - DAY}
SERVER_CERTIFICATES = {
    "unknown CA": (trustme.CA().issue_cert(HOST), "from an unknown CA (UnknownIssuer)", "server_ca_cert_path"),
    "CA with a new key": (RENEWED_CA.issue_cert(HOST), "from an unknown CA (BadSignature)", "server_ca_cert_path"),
    "another name": (CA.issue_cert("temporal.example"), "for another name", "server_name"),
    "expired": (CA.issue_cert(HOST, **EXPIRED), "has expired", "administrator"),
    "expired, from an unknown CA": (trustme.CA().issue_cert(HOST, **EXPIRED), "has expired", "administrator"),
    "not valid yet": (CA.issue_cert(HOST, not_before=NOW + DAY), "not valid yet", "clock"),
    "only for clients": (issue(CA, FOR_CLIENTS), "invalid server certificate", "administrator"),
    "a CA's": (issue(CA, x509.BasicConstraints(ca=True, path_length=None)), "(CaUsedAsEndEntity)", "administrator"),
}


@pytest.mark.parametrize("case", SERVER_CERTIFICATES)
async def test_server_certificate_is_diagnosed_before_and_after_connecting(server, configure, case):
    certificate, message, hint = SERVER_CERTIFICATES[case]
    with ReverseProxy(forward_to(server.address), server_tls(SERVER)) as proxy:
        configure(proxy.address, server_ca_cert=CA_PEM)
        client = await connect(read_settings(), RUNTIME)
        proxy.restart(forward_to(server.address), server_tls(certificate))
        first = await connection_error()
        later = await request_error(client)
    assert_diagnosis(first, UNAVAILABLE, message, hint, offers_dev_server=case.startswith("expired"))
    assert_diagnosis(later, UNAVAILABLE, message, hint)
    assert "server certificate" in first.message
    assert "client certificate" not in first.hint


FILES = {"server_ca_cert": CA_PEM, "client_cert": CERTIFICATE_PEM, "client_key": KEY_PEM}
TLS_SETTINGS = {
    "empty CA": ({"server_ca_cert": b""}, "unknown CA", "server_ca_cert_path"),
    "CA is not PEM": ({"server_ca_cert": b"text"}, "unknown CA", "server_ca_cert_path"),
    "truncated CA": ({"server_ca_cert": CA_PEM[:200]}, "damaged", "server_ca_cert_path"),
    "URL as the name": ({"server_name": "https://temporal"}, "server name is invalid", "server_name"),
    "empty certificate": ({"client_cert": b""}, "client certificate is empty", "client_cert_path"),
    "truncated certificate": ({"client_cert": CERTIFICATE_PEM[:200]}, "damaged", "client_cert_path"),
    "damaged certificate": ({"client_cert": without_a_line(CERTIFICATE_PEM)}, "client certificate", "client_cert_path"),
    "empty key": ({"client_key": b""}, "client key is empty", "client_key_path"),
    "damaged key": ({"client_key": without_a_line(KEY_PEM)}, "damaged", "client_key_path"),
    "swapped": ({"client_cert": KEY_PEM, "client_key": CERTIFICATE_PEM}, "client key", "swapped"),
    "another key": ({"client_key": SERVER.private_key_pem.bytes()}, "does not match", "client_key_path"),
}


@pytest.mark.parametrize("case", TLS_SETTINGS)
async def test_unusable_tls_setting_is_named(server, configure, case):
    """The exit code is 3, so that a worker that starts halfway through a renewal is restarted."""
    mistake, message, hint = TLS_SETTINGS[case]
    with ReverseProxy(forward_to(server.address), server_tls(SERVER, CA)) as proxy:
        configure(proxy.address, **FILES | mistake)
        assert_diagnosis(await connection_error(), UNAVAILABLE, message, hint)


CLIENT_CERTIFICATES = {
    "CertificateRequired": None,
    "CertificateExpired": CA.issue_cert("caller", **EXPIRED),
    "UnknownCA": trustme.CA().issue_cert("caller"),
    "DecryptError": issue(RENEWED_CA, FOR_CLIENTS),
}


@pytest.mark.parametrize(
    ("alert", "is_tls_1_2"), [*((alert, False) for alert in CLIENT_CERTIFICATES), ("CertificateExpired", True)]
)
async def test_rejected_client_certificate_is_denied_access(server, configure, alert, is_tls_1_2):
    files = {"server_ca_cert": CA_PEM}
    if certificate := CLIENT_CERTIFICATES[alert]:
        files["client_cert"] = certificate.cert_chain_pems[0].bytes()
        files["client_key"] = certificate.private_key_pem.bytes()
    tls = server_tls(SERVER, CA)
    with ReverseProxy(forward_to(server.address), tls_1_2(tls) if is_tls_1_2 else tls) as proxy:
        configure(proxy.address, **files)
        assert_diagnosis(await connection_error(), USAGE, f"valid client certificate ({alert})", "client_cert_path")


# ---- Protocols ----


@pytest.mark.parametrize(
    "tls",
    [server_tls(SERVER), server_tls(SERVER, CA), tls_1_2(server_tls(SERVER, CA))],
    ids=["TLS", "mTLS", "mTLS 1.2"],
)
async def test_client_without_tls_is_told_to_enable_it(server, configure, tls):
    with ReverseProxy(forward_to(server.address), tls) as proxy:
        configure(proxy.address)
        assert_diagnosis(await connection_error(), UNAVAILABLE, "requires TLS", "TEMPORAL_TLS=true")


async def test_client_without_tls_that_receives_an_alert_is_told_to_enable_it(configure):
    with ReverseProxy(reply_with(HANDSHAKE_FAILURE_ALERT + b"\0\0")) as proxy:  # as long as an HTTP/2 frame's header
        configure(proxy.address)
        assert_diagnosis(await connection_error(), UNAVAILABLE, "requires TLS", "TEMPORAL_TLS=true")


async def test_client_with_tls_is_told_that_the_server_has_none(server, configure, monkeypatch):
    configure(server.address, server_ca_cert=CA_PEM)
    assert_diagnosis(await connection_error(), UNAVAILABLE, "does not use TLS", "TEMPORAL_TLS=false")
    monkeypatch.setenv("TEMPORAL_TLS", "false")
    await check_namespace(await connect(read_settings(), RUNTIME))


@pytest.mark.parametrize("uses_tls", [False, True])
async def test_http1_port_is_not_mistaken_for_an_outage(configure, uses_tls):
    tls = server_tls(SERVER)
    tls.set_alpn_protocols(["http/1.1"])
    with ReverseProxy(reply_with(HTTP1_RESPONSE), tls if uses_tls else None) as proxy:
        configure(proxy.address, **FILES if uses_tls else {})
        assert_diagnosis(await connection_error(), UNAVAILABLE, "does not respond with gRPC", "gRPC port")


async def test_http1_response_is_found_after_connections_that_close_too_early(configure):
    handlers = iter([close_connection] * 3)

    def serve(client):
        handler = next(handlers, reply_with(HTTP1_RESPONSE))
        handler(client)

    with ReverseProxy(serve) as proxy:
        configure(proxy.address)
        assert_diagnosis(await connection_error(), UNAVAILABLE, "does not respond with gRPC", "gRPC port")


@pytest.mark.parametrize(
    ("response", "message"),
    [(HANDSHAKE_FAILURE_ALERT, "(HandshakeFailure)"), (b"\x16\x03\x03\x00\x04\x02\0\0\0", "is unreachable: ")],
    ids=["alert", "empty ServerHello"],
)
async def test_other_handshake_failure_has_no_dump(configure, response, message):
    with ReverseProxy(reply_with(response)) as proxy:
        configure(proxy.address, **FILES)
        assert_diagnosis(await connection_error(), UNAVAILABLE, message, "TEMPORAL_ADDRESS")


# ---- Outages ----


def assert_outage(error: CommandError, message: str):
    assert_diagnosis(error, UNAVAILABLE, f"is unreachable: {message}", "TEMPORAL_ADDRESS", offers_dev_server=True)


async def test_refused_connection_and_unknown_host_are_outages(configure):
    configure(f"{HOST}:{free_port()}")
    assert_outage(await connection_error(), "Connection refused")
    configure("temporal.invalid:7233")
    assert_outage(await connection_error(), "failed to lookup address")


async def test_silent_server_is_an_outage(configure, monkeypatch):
    monkeypatch.setattr(Settings, "startup_timeout", 1.0)
    with socket.create_server((HOST, 0)) as listener:
        configure(f"{HOST}:{listener.getsockname()[1]}")
        assert_outage(await connection_error(), "no response within 1s")


@pytest.mark.parametrize(
    ("client_tls", "proxy_tls"), [({}, None), (FILES, None), (FILES, server_tls(SERVER))], ids=["TCP", "TLS", "ended"]
)
async def test_proxy_without_a_backend_is_an_outage(configure, client_tls, proxy_tls):
    with ReverseProxy(close_connection, proxy_tls) as proxy:
        configure(proxy.address, **client_tls)
        assert_outage(await connection_error(), "the connection was closed")


async def test_connection_that_closes_during_the_tls_handshake_is_retried(server, configure):
    """A load balancer sends the first connections to a server that is shutting down."""
    handlers = iter([close_connection] * 3)
    with ReverseProxy(forward_to(server.address), server_tls(SERVER)) as other_server:

        def balance(client):
            handler = next(handlers, forward_to(other_server.address))
            handler(client)

        with ReverseProxy(balance) as load_balancer:
            configure(load_balancer.address, server_ca_cert=CA_PEM)
            await check_namespace(await connect(read_settings(), RUNTIME))
            load_balancer.restart(close_connection)
            assert_outage(await connection_error(), "the connection was closed during the TLS handshake")


async def test_local_dev_server_keeps_its_hint_and_gets_no_tls_handshake(tmp_path, monkeypatch):
    async def close_tunnel(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        await reader.read(1)
        writer.close()

    monkeypatch.setenv("TEMPORAL_ADDRESS", f"unix:{tmp_path}/s")
    monkeypatch.setattr("memberflow.client.connect._responds_to_tls", AsyncMock(return_value=True))
    (tmp_path / "up.log").touch()
    assert_diagnosis(await connection_error(), UNAVAILABLE, "is unreachable: No such file", f"{tmp_path}/up.log")
    async with await asyncio.start_unix_server(close_tunnel, tmp_path / "s"):
        assert_diagnosis(await connection_error(), UNAVAILABLE, "the connection was closed", f"{tmp_path}/up.log")


# ---- Responses ----


async def errors_before_and_after_connecting(server, configure, handler) -> tuple[CommandError, CommandError]:
    with ReverseProxy(forward_to(server.address)) as proxy:
        configure(proxy.address)
        client = await connect(read_settings(), RUNTIME)
        proxy.restart(handler)
        return await connection_error(), await request_error(client)


@pytest.mark.parametrize("body", [PAGE, b""], ids=["body", "no body"])
@pytest.mark.parametrize(
    ("status", "code", "hint"),
    [
        *((status, UNAVAILABLE, "administrator") for status in (500, 502, 503, 504)),
        *((status, UNAVAILABLE, "TEMPORAL_ADDRESS") for status in (404, 408)),
        *((status, USAGE, "TEMPORAL_API_KEY") for status in (401, 403)),
    ],
)
async def test_proxy_page_is_diagnosed_before_and_after_connecting(server, configure, status, code, hint, body):
    message = f"a proxy responded with HTTP status {status}"
    first, later = await errors_before_and_after_connecting(server, configure, error_page(status, body))
    assert_diagnosis(first, code, message, hint, offers_dev_server=code == UNAVAILABLE)
    assert_diagnosis(later, code, message, hint)


async def test_empty_page_with_status_200_is_an_outage(server, configure):
    """Caddy responds like this while its route is missing."""
    first, later = await errors_before_and_after_connecting(server, configure, error_page(200))
    message = "is unavailable: a proxy responded without a gRPC status"
    assert_diagnosis(first, UNAVAILABLE, message, "TEMPORAL_ADDRESS", offers_dev_server=True)
    assert_diagnosis(later, UNAVAILABLE, message, "TEMPORAL_ADDRESS")


@pytest.mark.parametrize("body", [PAGE, b""], ids=["body", "no body"])
@pytest.mark.parametrize("status", [301, 302, 307, 400, 407, 495, 496])
async def test_page_that_may_reject_the_credentials_names_them(server, configure, status, body):
    """It may also be a maintenance page, so the exit code is not that of denied access."""
    first, later = await errors_before_and_after_connecting(server, configure, error_page(status, body))
    for setting in ("client_cert_path", "TEMPORAL_API_KEY", "TEMPORAL_ADDRESS"):
        assert_diagnosis(first, UNAVAILABLE, f"a proxy responded with HTTP status {status}", setting)
        assert_diagnosis(later, FAILED, f"a proxy responded with HTTP status {status}", setting)


async def test_other_proxy_page_is_not_an_outage(server, configure):
    first, later = await errors_before_and_after_connecting(server, configure, error_page(405, PAGE))
    assert_diagnosis(first, UNAVAILABLE, "a proxy responded with HTTP status 405", "TEMPORAL_ADDRESS")
    assert_diagnosis(later, FAILED, "a proxy responded with HTTP status 405", "")


async def test_readiness_names_the_status_of_a_proxy_page(server):
    with ReverseProxy(forward_to(server.address)) as proxy:
        client = await Client.connect(proxy.address, runtime=RUNTIME)
        proxy.restart(error_page(403))
        await request_error(client)
        problem = await readiness_problem(client, ["memberflow"])
    assert problem == "Temporal denied access: a proxy responded with HTTP status 403"


async def test_message_that_quotes_a_tls_error_is_not_diagnosed_as_one(server, configure):
    quote = "upstream: received fatal alert: UnknownCA, invalid peer certificate: UnknownIssuer"
    refused = {}
    with rejecting_proxy(server.address, refused, message=quote) as (address, _):
        configure(address)
        client = await connect(read_settings(), RUNTIME)
        refused |= dict.fromkeys(("GetSystemInfo", "DescribeNamespace"), grpc.StatusCode.INTERNAL)
        first = await connection_error()
        later = await request_error(client)
    assert_diagnosis(first, UNAVAILABLE, f"is unreachable: {quote}", "TEMPORAL_ADDRESS")
    assert_diagnosis(later, FAILED, f"rejected the request: {quote}", "")


# ---- Commands ----


def test_gate_waits_while_a_proxy_serves_its_page(harness):
    """The gate is already connected, and waits for a member's uptime."""
    cluster = harness.cluster()
    with ReverseProxy(forward_to(harness.server.address)) as proxy:
        env = {**harness.env, "TEMPORAL_ADDRESS": proxy.address}
        gate = harness.command("ok-to-stop", cluster.name, "etcd-1", "--min-uptime", "9h", "--timeout", "5m", env=env)
        eventually(lambda: "Waiting: " in gate.stderr_so_far(), "the first wait")
        proxy.restart(error_page(404, PAGE))
        eventually(lambda: "HTTP status 404" in gate.stderr_so_far() or not gate.is_running(), "the proxy's page")
        assert gate.is_running(), gate.wait()
        proxy.restart(error_page(200))
        eventually(lambda: "gRPC status" in gate.stderr_so_far() or not gate.is_running(), "the empty page")
        assert gate.is_running(), gate.wait()
        proxy.restart(error_page(403, PAGE))
        result = gate.wait()
    assert result.code == USAGE, result


def test_commands_doctor_and_worker_give_the_same_diagnosis(harness, configure):
    with ReverseProxy(forward_to(harness.server.address), server_tls(RENEWED_CA.issue_cert(HOST))) as proxy:
        env = {**harness.env, **configure(proxy.address, **FILES), "MEMBERFLOW_CLUSTERS": str(harness.clusters_file)}
        for command in (("status", "prod", "--check"), ("doctor",), ("worker",)):
            result = harness.run(*command, env=env)
            assert result.code == UNAVAILABLE, result
            assert "server certificate from an unknown CA" in result.stdout + result.stderr, result


def test_doctor_warns_of_an_unknown_key_whether_or_not_it_connects(harness, configure):
    with ReverseProxy(forward_to(harness.server.address), server_tls(SERVER)) as proxy:
        for tls, level in (({"server_ca_cert": CA_PEM}, "ok"), ({}, "fail")):
            env = {**harness.env, **configure(proxy.address, server_ca_path="sekret", **tls)}
            result = harness.run("doctor", "--json", env=env)
            checks = {check["check"]: check for check in result.json["checks"]}
            assert checks["Temporal"]["level"] == level, result
            assert checks["Temporal profile"]["level"] == "warn", result
            assert checks["Temporal profile"]["code"] == "UnknownProfileKey", result
            assert "`server_ca_path`" in checks["Temporal profile"]["message"], result
            assert "sekret" not in result.stdout + result.stderr


def test_missing_namespace_is_created_by_the_suggested_command(harness):
    env = {**harness.env, "TEMPORAL_NAMESPACE": f"new-{uuid4().hex}"}
    [command] = re.findall(r"`temporal ([^`]+)`", harness.run("changes", "prod", "--json", env=env).json["hint"])
    harness.temporal(*shlex.split(command))
    watch = ("watch", "prod", "etcd-4")
    eventually(lambda: "no change for etcd-4 found" in harness.run(*watch, env=env).stderr, "the new namespace")


def start_exec(harness, profile, tmp_path):
    etcd = ("true", "--name=etcd-4", f"--data-dir={tmp_path}/data", "--initial-advertise-peer-urls=http://a:2380")
    return harness.command("exec", "prod", "--", *etcd, env={**harness.env, **profile})


def wait_for_line(command, text):
    [line] = eventually(lambda: re.findall(f".*{text}.*\n", command.stderr_so_far()), text)
    return line


def test_exec_keeps_waiting_and_asks_for_a_restart_only_if_its_profile_is_the_cause(harness, configure, tmp_path):
    phases = (
        (error_page(503, PAGE), SERVER, "HTTP status 503", False),
        (error_page(404, PAGE), SERVER, "HTTP status 404", False),
        (error_page(401, PAGE), SERVER, "HTTP status 401", True),
        (error_page(302, PAGE), SERVER, "HTTP status 302", True),
        (close_connection, CA.issue_cert(HOST, **EXPIRED), "has expired", False),
        (close_connection, RENEWED_CA.issue_cert(HOST), "unknown CA", True),
    )
    with ReverseProxy(close_connection) as proxy:
        command = start_exec(harness, configure(proxy.address, **FILES), tmp_path)
        for handler, certificate, cause, needs_restart in phases:
            proxy.restart(handler, server_tls(certificate))
            line = wait_for_line(command, cause)
            assert ("restart `memberflow exec`" in line) is needs_restart, line
    assert command.is_running(), command.wait()
    assert "dev server" not in command.stderr_so_far()


def test_exec_reports_a_certificate_that_is_rejected_during_its_wait(harness, configure, tmp_path):
    """Half of the renewal is on disk, which must not end the wait."""
    refused = {"DescribeWorkflowExecution": grpc.StatusCode.INVALID_ARGUMENT}
    with (
        rejecting_proxy(harness.server.address, refused) as (address, _),
        ReverseProxy(forward_to(address), server_tls(SERVER, CA)) as proxy,
    ):
        command = start_exec(harness, configure(proxy.address, **FILES), tmp_path)
        wait_for_line(command, "rejected by the test proxy")
        (tmp_path / "client_key").unlink()
        proxy.restart(forward_to(address), server_tls(SERVER, trustme.CA()))
        assert "restart `memberflow exec`" in wait_for_line(command, "valid client certificate")
    assert command.is_running(), command.wait()
