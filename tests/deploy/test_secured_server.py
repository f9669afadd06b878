"""memberflow on a production Temporal server with mTLS and the JWT authorizer, set up as in docs/deploy.md."""

from __future__ import annotations

import http.client
import json
import re
import socket
import ssl
import subprocess
import sys
import time
import urllib.error
from contextlib import closing
from pathlib import Path

import grpc
import pytest
import trustme
from production_temporal import BUILD_TIMEOUT
from provisioning import serve_directory
from secured_temporal import SecuredTemporal
from temporalio.api.workflowservice.v1 import StartWorkflowExecutionRequest, WorkflowServiceStub

from memberflow.local import loopback
from memberflow.local.processes import ChildProcess, clean_environment, free_port
from support.env_files import read_env_file
from support.harness.core import Command, CommandResult, Harness, dead_follower, eventually
from support.harness.worker_process import WorkerProcess

pytestmark = pytest.mark.timeout(BUILD_TIMEOUT)

# The start of every JWT and of every private key.
SECRET = re.compile("eyJ|PRIVATE KEY")


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    """Run the server with mTLS and the authorizer."""
    folder = tmp_path_factory.mktemp("secured")
    with serve_directory(folder / "jwks") as issuer_url:
        server = SecuredTemporal(folder, issuer_url)
        try:
            server.start()
            yield server
        finally:
            server.stop()


class Team:
    """The workers and commands of one test, on a task queue of their own. A profile is given by its variable."""

    def __init__(self, harness: Harness, server: SecuredTemporal) -> None:
        self.harness = harness
        self.server = server
        self.workers: list[WorkerProcess] = []
        self.env = {**clean_environment(), "MEMBERFLOW_TASK_QUEUE": f"team-{free_port()}"}
        self._metrics_address = f"127.0.0.1:{free_port()}"

    def start_worker(self, profile: dict[str, str], *args: str) -> WorkerProcess:
        env = {**self.env, **profile, "MEMBERFLOW_METRICS": self._metrics_address}
        worker = WorkerProcess(self.harness.directory, self.server.address, self.harness.clusters_file, env, *args)
        self.workers.append(worker)
        worker.start()
        eventually(lambda: self.readiness() == "ok", "the worker to be ready")
        return worker

    def readiness(self) -> str:
        """Return the body of the worker's `/readyz`, or an empty string if it does not respond."""
        try:
            return loopback.get(f"http://{self._metrics_address}/readyz", timeout=10).decode().strip()
        except urllib.error.HTTPError as error:
            with error:
                return error.read().decode().strip()
        except OSError:
            return ""

    def command(self, profile: dict[str, str], *args: str) -> Command:
        return self.harness.command(*args, env={**self.env, **profile})

    def run(self, profile: dict[str, str], *args: str) -> CommandResult:
        result = self.command(profile, *args).wait()
        assert not SECRET.search(result.stdout + result.stderr), result
        return result


@pytest.fixture
def team(harness, secured):
    team = Team(harness, secured)
    yield team
    for worker in team.workers:
        worker.kill()
        assert not SECRET.search(worker.log_text())


def folder_of(profile: dict[str, str]) -> Path:
    return Path(profile["TEMPORAL_CONFIG_FILE"]).parent


# ---- The recipe ----


def assert_every_port_requires_a_certificate(server: SecuredTemporal) -> None:
    context = ssl.create_default_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2", "http/1.1"])
    ports = server.listening_ports()
    assert 7233 in ports
    for port in ports:
        with (
            socket.create_connection((server.host, port), timeout=10) as connection,
            pytest.raises(ssl.SSLError, match="CERTIFICATE_REQUIRED"),
            context.wrap_socket(connection) as tls,
        ):
            tls.recv(1)


def test_no_port_serves_a_caller_without_a_certificate(secured):
    assert_every_port_requires_a_certificate(secured)


def test_mtls_alone_closes_every_port_and_needs_no_token(harness, tmp_path):
    server = SecuredTemporal(tmp_path)
    try:
        server.start()
        assert_every_port_requires_a_certificate(server)
        result = Team(harness, server).run(server.profile(""), "cancel", "prod", "etcd-4")
    finally:
        server.stop()
    assert "no change for etcd-4 found" in result.stderr, result


def starts_over_grpc(host: str, port: int, folder: Path, headers: dict[str, str]) -> bool:
    files = [(folder / name).read_bytes() for name in ("servers-ca.crt", "caller.key", "caller.crt")]
    options = [("grpc.ssl_target_name_override", "temporal"), ("grpc.enable_http_proxy", 0)]
    request = StartWorkflowExecutionRequest(
        namespace="default",
        workflow_id=f"grpc-{port}",
        workflow_type={"name": "RemoveMember"},
        task_queue={"name": "x"},
    )
    with grpc.secure_channel(f"{host}:{port}", grpc.ssl_channel_credentials(*files), options) as channel:
        try:
            WorkflowServiceStub(channel).StartWorkflowExecution(request, timeout=10, metadata=list(headers.items()))
        except grpc.RpcError:
            return False
    return True


def starts_over_http(host: str, port: int, folder: Path, headers: dict[str, str]) -> bool:
    context = ssl.create_default_context(cafile=folder / "servers-ca.crt")
    context.check_hostname = False
    context.load_cert_chain(folder / "caller.crt", folder / "caller.key")
    body = json.dumps({"workflowType": {"name": "RemoveMember"}, "taskQueue": {"name": "x"}})
    with closing(http.client.HTTPSConnection(host, port, timeout=10, context=context)) as connection:
        try:
            connection.request("POST", f"/api/v1/namespaces/default/workflows/http-{port}", body, headers)
            return connection.getresponse().status == 200
        except (OSError, http.client.HTTPException):
            return False


@pytest.mark.parametrize(("starts", "public_port"), [(starts_over_grpc, 7233), (starts_over_http, 7243)])
def test_no_port_starts_a_workflow_without_a_token(secured, starts, public_port):
    folder = folder_of(secured.profile(""))
    assert [port for port in secured.listening_ports() if starts(secured.host, port, folder, {})] == []
    assert starts(secured.host, public_port, folder, {"authorization": f"Bearer {secured.token()}"})


def test_write_role_replaces_a_member_and_read_role_lists_the_change(harness, secured, team, tmp_path):
    cluster = harness.cluster(fresh=True)
    writer, reader = secured.profile(secured.token()), secured.profile(secured.token("default:read"))
    team.start_worker(writer)
    for command in (("doctor",), ("status", cluster.name)):
        result = team.run(writer, *command)
        assert result.code == 0, result

    dead = dead_follower(cluster)
    new = cluster.new_member()
    file = tmp_path / "join.env"
    replace = ("replace", cluster.name, dead.name, new.name, "--peer-url", new.peer_url, "--json")
    added = team.run(writer, *replace, "--until", "added", "--env-file", str(file))
    assert added.code == 0, added
    new.start(read_env_file(file))
    assert team.run(writer, "watch", cluster.name, new.name, "--json").json["outcome"] == "replaced"
    repeated = team.run(writer, *replace)
    assert repeated.json["outcome"] == "replaced", repeated
    assert repeated.json["attempts"] == {}, repeated

    eventually(lambda: '"replaced"' in team.run(reader, "changes", cluster.name, "--json").stdout, "the listed change")
    for command in (("status", cluster.name), ("watch", cluster.name, new.name)):
        denied = team.run(reader, *command)
        assert denied.code == 2, denied
        assert "continues" not in denied.stderr, denied


# ---- Workers ----


def test_worker_exits_once_its_certificate_is_rejected_and_its_successor_continues(harness, secured, team, tmp_path):
    cluster = harness.cluster(fresh=True)
    new = cluster.new_member()
    file = tmp_path / "join.env"
    operator, profile = secured.profile(secured.token()), secured.profile(secured.token(), seconds=25)
    worker = team.start_worker(profile)
    join = ("join", cluster.name, new.name, "--peer-url", new.peer_url, "--until", "added", "--env-file", str(file))
    assert team.run(operator, *join).code == 0
    secured.issue(folder_of(profile))

    assert worker.process.wait(150) == 3, worker.log_text()
    assert "CertificateExpired" in worker.fatal_error()
    team.start_worker(profile)
    new.start(read_env_file(file))
    result = team.run(operator, "watch", cluster.name, new.name, "--json")
    assert result.json["outcome"] == "promoted", result


def test_worker_survives_an_outage_with_half_a_renewal_on_disk(secured, team):
    profile = secured.profile(secured.token())
    worker = team.start_worker(profile)
    (folder_of(profile) / "caller.crt").write_text("")
    secured.kill()
    try:
        with pytest.raises(subprocess.TimeoutExpired):
            worker.process.wait(25)  # several checks of its credentials
    finally:
        secured.start_process()
    eventually(lambda: team.readiness() == "ok", "the worker to be ready again", 150)


def test_worker_exits_after_a_minute_with_an_expired_token(secured, team):
    """It serves two task queues, so two of the SDK's workers fail."""
    queues = ("--serve", team.env["MEMBERFLOW_TASK_QUEUE"], "--serve", "site")
    expires_at = time.monotonic() + 20
    worker = team.start_worker(secured.profile(secured.token(seconds=20)), *queues)
    eventually(lambda: "denied access" in team.readiness(), "the worker not to be ready", 30)
    assert worker.process.wait(110) == 3, worker.log_text()
    assert 55 < time.monotonic() - expires_at < 100
    assert "denied access: Request unauthorized" in worker.fatal_error()


# ---- Rejected callers ----


@pytest.mark.parametrize("cause", ["CertificateRequired", "CertificateExpired", "UnknownCA", "Request unauthorized"])
def test_rejected_credentials_are_reported_as_denied_access(harness, secured, team, cause):
    token = secured.token(seconds=-60 if cause == "Request unauthorized" else 3600)
    seconds = -60 if cause == "CertificateExpired" else 3600
    profile = secured.profile(token, seconds=seconds, ca=trustme.CA() if cause == "UnknownCA" else None)
    if cause == "CertificateRequired":
        file = folder_of(profile) / "temporal.toml"
        file.write_text(re.sub(r"client_.*\n", "", file.read_text()))

    for _ in range(20):  # some connections close before the alert is read
        result = team.run(profile, "status", "prod", "--json")
        assert result.code == 2, result
        assert re.fullmatch(f"Temporal at [\\d.:]+ denied access: [^{{]*{cause}[.)]", result.json["error"]), result
        assert "dev server" not in result.stderr, result
    worker = team.run({**profile, "MEMBERFLOW_CLUSTERS": str(harness.clusters_file)}, "worker")
    assert worker.code == 3, worker
    assert cause in worker.stderr, worker


def test_exec_keeps_waiting_with_a_rejected_certificate(secured, team, tmp_path):
    env = {**team.env, **secured.profile(secured.token(), seconds=-60)}
    etcd = (
        "true",
        "--name=etcd-4",
        f"--data-dir={tmp_path}/data",
        "--initial-advertise-peer-urls=http://10.0.0.4:2380",
    )
    process = ChildProcess([sys.executable, "-m", "memberflow", "exec", "prod", "--", *etcd], tmp_path / "log", env)
    try:
        eventually(lambda: "denied access" in process.log.read_text(), "the denial")
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(10)
    finally:
        process.kill()


def test_command_whose_token_expires_says_that_the_change_continues(harness, secured, team):
    cluster = harness.cluster(fresh=True)
    new = cluster.new_member()
    team.start_worker(secured.profile(secured.token()))
    join = ("join", cluster.name, new.name, "--peer-url", new.peer_url, "--json")
    result = team.run(secured.profile(secured.token(seconds=15)), *join)
    assert result.code == 2, result
    assert "denied access" in result.json["error"], result
    watch = ("watch", cluster.name, new.name)
    assert result.json["hint"].endswith(
        f"The change continues. With valid credentials, follow it: `memberflow {' '.join(watch)}`"
    )
    reader = secured.profile(secured.token("default:read"))
    assert team.run(reader, *watch, "--timeout", "1s").code == 4


def test_doctor_reports_a_token_for_another_namespace(secured, team):
    result = team.run(secured.profile(secured.token("other:write")), "doctor", "--json")
    [failure] = [check for check in result.json["checks"] if check["level"] != "ok"]
    assert result.code == 2, result
    assert "denied access" in failure["message"], result
    assert "namespace 'default'" in failure["hint"], result
