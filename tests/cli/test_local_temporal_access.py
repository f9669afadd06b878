"""The local Temporal dev server is not reachable by web pages or by other users of the machine."""

from __future__ import annotations

import http.client
import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

import pytest
from machine import Machine

from memberflow.local.processes import free_port, isolated_environment
from support.harness.command import eventually
from support.harness.dev_server import temporal_cli
from support.harness.etcd_tools import require_root

OTHER_UID = 54321
START_WORKFLOW_BODY = '{"workflowType": {"name": "RemoveMember"}, "taskQueue": {"name": "memberflow"}}'


@pytest.fixture(scope="module", params=["isolated", "host network"])
def machine(shared_harness, request):
    """Run the dev server, in its own network namespace or, as on systems without them, in the host network."""
    machine = Machine(shared_harness)
    machine.write_clusters_file()
    if request.param != "isolated":
        machine.env["PATH"] = "/nowhere"
    machine.up = machine.run("up", "--detach")
    assert machine.up.code == 0, machine.up
    assert machine.supervisor_info()["isolated"] == (request.param == "isolated")
    yield machine
    machine.destroy()


def listening_addresses(pid):
    """Yield the host and port of every socket on which the process or its children listen in this namespace."""
    children = subprocess.run(["pgrep", "-P", str(pid)], capture_output=True, text=True, check=False).stdout.split()
    files = [
        file for process in (pid, *children) for file in Path(f"/proc/{process}/fd").iterdir() if file.is_symlink()
    ]
    sockets = {str(file.readlink()) for file in files}
    for line in Path("/proc/net/tcp").read_text().splitlines()[1:]:
        _, address, _, state, _, _, _, _, _, inode, *_ = line.split()
        if state == "0A" and f"socket:[{inode}]" in sockets:
            host, port = address.split(":")
            yield ".".join(map(str, reversed(bytes.fromhex(host)))), int(port, 16)


def http_request(address, method, path, **headers):
    """Return the status and body of the response. The status is None if the port does not speak HTTP."""
    connection = http.client.HTTPConnection(*address, timeout=5)
    try:
        connection.request(method, path, START_WORKFLOW_BODY if method == "POST" else None, headers)
        response = connection.getresponse()
        return response.status, response.read().decode()
    except (OSError, http.client.HTTPException):
        return None, ""
    finally:
        connection.close()


def count_workflows(machine, *command):
    """Run `temporal workflow count` against the Unix socket."""
    args = [*command, "workflow", "count", "--address", machine.supervisor_info()["address"]]
    env = isolated_environment(Path("/nonexistent"))  # another user cannot read our home directory
    return subprocess.run(args, env=env, capture_output=True, text=True, timeout=60, check=False)


def test_web_page_cannot_start_or_read_workflows(machine):
    """Neither a request without a CORS preflight nor DNS rebinding succeeds."""
    info = machine.supervisor_info()
    processes = machine.processes()
    ports = {address for pid in processes.values() for address in listening_addresses(pid)}
    ui = ("127.0.0.1", int(info["ui"].rpartition(":")[2]))
    assert ui in ports
    assert (len(ports) == 1) == info["isolated"], ports
    before = count_workflows(machine, temporal_cli()).stdout
    for address in ports:
        for host in ("evil.example", "localhost", "127.0.0.1"):
            host_header = f"{host}:{address[1]}"
            status, body = http_request(
                address,
                "POST",
                "/api/v1/namespaces/default/workflows/evil",
                Host=host_header,
                **{"Content-Type": "text/plain"},
            )
            assert status in (None, 400, 403, 404), (address, host_header, status, body)
    assert count_workflows(machine, temporal_cli()).stdout == before
    assert http_request(ui, "GET", "/", Host="evil.example")[0] == 403
    name = info["ui"].removeprefix("http://")
    # The UI needs about half a second to connect to its server.
    eventually(lambda: http_request(ui, "GET", "/api/v1/namespaces", Host=name)[0] == 200, "the UI to respond")


def test_ui_root_redirects_to_changes(machine):
    """The UI's default page would also list locks and inspections."""
    host, port = machine.supervisor_info()["ui"].removeprefix("http://").split(":")
    connection = http.client.HTTPConnection("127.0.0.1", int(port), timeout=5)
    connection.request("GET", "/", headers={"Host": f"{host}:{port}"})
    response = connection.getresponse()
    assert response.status == 302
    assert "JoinMember" in response.getheader("Location")
    connection.close()


def test_doctor_prints_ui_address_except_in_json(machine):
    """It includes an SSH tunnel command. The address is a secret, and JSON output ends up in logs and bug reports."""
    ui = machine.supervisor_info()["ui"]
    port = ui.rpartition(":")[2]
    stdout = machine.run("doctor").stdout
    assert ui in stdout, stdout
    assert f"ssh -L {port}:localhost:{port} " in stdout, stdout
    assert port not in machine.run("doctor", "--json").stdout


def test_other_user_cannot_reach_dev_server(machine):
    """The socket is private, and the UI's address is not in the process list. Without isolation, `up` warns."""
    require_root("act as another user")
    program = Path(shutil.copy(temporal_cli(), machine.state))  # a copy that another user may run
    machine.state.chmod(0o755)
    as_other_user = [shutil.which("setpriv"), f"--reuid={OTHER_UID}", f"--regid={OTHER_UID}", "--clear-groups", program]
    refused = count_workflows(machine, *as_other_user)
    # The wording depends on the version of the Temporal CLI.
    assert refused.returncode == 1, refused
    assert re.search("failed connecting|permission denied", refused.stderr), refused
    assert count_workflows(machine, program).returncode == 0
    secret = machine.supervisor_info()["ui"].removeprefix("http://").partition(".")[0]
    process_list = subprocess.run(["ps", "axww", "-o", "args="], capture_output=True, text=True, check=True).stdout
    assert "memberflow.local.proxy" in process_list
    assert secret not in process_list
    assert ("every user of this machine" in machine.up.stderr) != machine.supervisor_info()["isolated"]


def test_port_option_exposes_temporal_with_warning(harness):
    machine, port = Machine(harness), free_port()
    machine.write_clusters_file()
    up = machine.run("up", "--detach", "--port", str(port))
    try:
        assert f"every user of this machine can change these clusters through port {port}" in up.stderr, up
        assert machine.run("changes", "prod", TEMPORAL_ADDRESS=f"127.0.0.1:{port}").code == 0
    finally:
        machine.destroy()


def test_hung_worker_hint_points_to_log(harness):
    """Suggesting `memberflow worker` would not help, because it cannot reach this server."""
    machine = Machine(harness)
    machine.write_clusters_file()
    assert machine.run("join", "prod", "n", "--peer-url", "http://127.0.0.1:9", "--no-wait").code == 0
    worker = machine.processes()["worker"]
    os.kill(worker, signal.SIGSTOP)
    try:
        env_result = machine.run("env", "prod", "n")
        commands = [machine.command("status", "prod"), machine.command("cancel", "prod", "n")]
        results = [env_result, *(command.wait() for command in commands)]
    finally:
        os.kill(worker, signal.SIGCONT)
        machine.destroy()
    hints = [(result.code, result.stderr.splitlines()[-1]) for result in results]
    assert hints == [(3, f"Next: check the log in {machine.directory / 'up.log'}")] * 3
