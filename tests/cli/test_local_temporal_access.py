"""Who reaches the Temporal that commands start by themselves: web pages and other users of the machine try."""

from __future__ import annotations

import http.client
import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest
from machine import Machine

from memberflow.local.processes import free_port
from memberflow.local.temporal_server import temporal_cli
from support.harness.command import eventually

ANOTHER_USER = 54321
START = '{"workflowType": {"name": "RemoveMember"}, "taskQueue": {"name": "memberflow"}}'


@pytest.fixture(scope="module", params=["apart", "in the network of all"])
def machine(shared_harness, request):
    """A machine on which it runs. Some systems have no network namespaces: there it lies in the network of all."""
    machine = Machine(shared_harness)
    machine.write_clusters_file()
    if request.param != "apart":
        machine.env["PATH"] = "/nowhere"
    machine.up = machine.run("up", "--detach")
    assert machine.up.code == 0, machine.up
    assert machine.supervisor_info()["isolated"] == (request.param == "apart")
    yield machine
    machine.destroy()


def open_ports(pid):
    """Host and port of every socket at which a process, or a child of it, listens in this network."""
    children = subprocess.run(["pgrep", "-P", str(pid)], capture_output=True, text=True, check=False).stdout.split()
    files = [file for each in (pid, *children) for file in Path(f"/proc/{each}/fd").iterdir() if file.is_symlink()]
    sockets = {str(file.readlink()) for file in files}
    for line in Path("/proc/net/tcp").read_text().splitlines()[1:]:
        _, address, _, state, _, _, _, _, _, inode, *_ = line.split()
        if state == "0A" and f"socket:[{inode}]" in sockets:
            host, port = address.split(":")
            yield ".".join(map(str, reversed(bytes.fromhex(host)))), int(port, 16)


def ask(address, method, path, **headers):
    """Status and body of the answer. No status for a port that speaks no HTTP."""
    connection = http.client.HTTPConnection(*address, timeout=5)
    try:
        connection.request(method, path, START if method == "POST" else None, headers)
        answer = connection.getresponse()
        return answer.status, answer.read().decode()
    except (OSError, http.client.HTTPException):
        return None, ""
    finally:
        connection.close()


def workflows(machine, *command):
    """The number of workflows, as Temporal's own command line tells it by the socket."""
    asked = [*command, "workflow", "count", "--address", machine.supervisor_info()["address"]]
    env = {**machine.env, "HOME": "/nowhere"}  # another user can't read the files in ours
    return subprocess.run(asked, env=env, capture_output=True, text=True, timeout=60, check=False)


def test_a_web_page_starts_and_reads_nothing(machine):
    """Neither by a request that needs no permission of the server, nor by a name that points to this machine."""
    told = machine.supervisor_info()
    processes = machine.processes()
    ports = {address for pid in processes.values() for address in open_ports(pid)}
    ui = ("127.0.0.1", int(told["ui"].rpartition(":")[2]))
    assert ui in ports
    assert (len(ports) == 1) == told["isolated"], ports
    before = workflows(machine, temporal_cli()).stdout
    for address in ports:
        for host in ("evil.example", "localhost", "127.0.0.1"):
            there = f"{host}:{address[1]}"
            status, said = ask(
                address,
                "POST",
                "/api/v1/namespaces/default/workflows/evil",
                Host=there,
                **{"Content-Type": "text/plain"},
            )
            assert status in (None, 400, 403, 404), (address, there, status, said)
    assert workflows(machine, temporal_cli()).stdout == before
    assert ask(ui, "GET", "/", Host="evil.example")[0] == 403
    name = told["ui"].removeprefix("http://")
    # For half a second after the start, the UI has not reached its server.
    eventually(lambda: ask(ui, "GET", "/api/v1/namespaces", Host=name)[0] == 200, "an answer of the UI")


def test_the_ui_begins_with_the_changes(machine):
    """Its own first page lists turns and questions as well."""
    host, port = machine.supervisor_info()["ui"].removeprefix("http://").split(":")
    connection = http.client.HTTPConnection("127.0.0.1", int(port), timeout=5)
    connection.request("GET", "/", headers={"Host": f"{host}:{port}"})
    answer = connection.getresponse()
    assert (answer.status, "JoinMember" in answer.getheader("Location")) == (302, True)
    connection.close()


def test_doctor_tells_the_way_to_the_ui(machine):
    """Also from a machine that has a browser. Its JSON is for logs and issues, and its address is a secret."""
    ui = machine.supervisor_info()["ui"]
    port = ui.rpartition(":")[2]
    said = machine.run("doctor").stdout
    assert (ui in said, f"ssh -L {port}:localhost:{port} " in said) == (True, True), said
    assert port not in machine.run("doctor", "--json").stdout


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can be another user")
def test_another_user_reaches_nothing(machine):
    """Neither by the socket nor by the UI, whose address is in no list of processes. Where it isn't so, it is said."""
    program = Path(shutil.copy(temporal_cli(), machine.state))  # a copy that another user may run
    machine.state.chmod(0o755)
    another = [shutil.which("setpriv"), f"--reuid={ANOTHER_USER}", f"--regid={ANOTHER_USER}", "--clear-groups", program]
    refused = workflows(machine, *another)
    assert (refused.returncode, "failed connecting" in refused.stderr) == (1, True), refused
    assert workflows(machine, program).returncode == 0
    secret = machine.supervisor_info()["ui"].removeprefix("http://").partition(".")[0]
    listed = subprocess.run(["ps", "axww", "-o", "args="], capture_output=True, text=True, check=True).stdout
    assert "memberflow.local.proxy" in listed
    assert secret not in listed
    assert ("Every user of this machine" in machine.up.stderr) != machine.supervisor_info()["isolated"]


def test_a_port_that_is_opened_on_purpose(harness):
    """`up` says who reaches it then, and other programs of the machine do."""
    machine, port = Machine(harness), free_port()
    machine.write_clusters_file()
    up = machine.run("up", "--detach", "--port", str(port))
    try:
        assert f"Port {port} is open: every user of this machine" in up.stderr, up
        assert machine.run("changes", "prod", TEMPORAL_ADDRESS=f"127.0.0.1:{port}").code == 0
    finally:
        machine.destroy()


def test_a_worker_that_hangs(harness):
    """Commands lead to its log. `memberflow worker` would not help: it can't reach this Temporal."""
    machine = Machine(harness)
    machine.write_clusters_file()
    assert machine.run("join", "prod", "n", "--peer-url", "http://127.0.0.1:9", "--no-wait").code == 0
    worker = machine.processes()["worker"]
    os.kill(worker, signal.SIGSTOP)
    try:
        values = machine.run("env", "prod", "n")
        asked = [machine.command("status", "prod"), machine.command("cancel", "prod", "n")]
        ends = [values, *(command.wait() for command in asked)]
    finally:
        os.kill(worker, signal.SIGCONT)
        machine.destroy()
    told = [(end.code, end.stderr.splitlines()[-1]) for end in ends]
    assert told == [(3, f"Next: read its log: {machine.directory / 'up.log'}")] * 3
