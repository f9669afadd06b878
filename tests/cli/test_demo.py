"""`memberflow demo` reports what really happened, and leaves no processes behind however it ends."""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import subprocess
import sys
import sysconfig
import urllib.request
from pathlib import Path
from uuid import uuid4

import pytest
from pseudo_terminal import without_sync_details

from memberflow.local.processes import clean_environment
from memberflow.local.programs import PROGRAMS, find_program
from support.harness.core import Command, eventually
from support.harness.etcd_tools import skip_unavailable
from support.repository import ROOT

# Seconds within which an interrupted demo must exit, since a user is waiting for the prompt.
EXIT_TIMEOUT = 20
# The demo talks only to this machine, so it must ignore a proxy even if loopback is not exempt.
DEAD_PROXY = {"http_proxy": "http://127.0.0.1:1", "https_proxy": "http://127.0.0.1:1", "no_proxy": "", "NO_PROXY": ""}

ETCD_STARTING = "Starting 3 etcd members"
TEMPORAL_STARTING = "Starting a local Temporal dev server"
LEARNER_ADDED = "The demo starts etcd-4"
STORY = """\
Starting 3 etcd members behind proxies that drop the MemberPromote response
Starting a local Temporal dev server and a memberflow worker

$ memberflow join demo etcd-4 --peer-url http://127.0.0.1:N
Running preflight checks
[1/4] Adding etcd-4 as a learner
      The demo starts etcd-4, as your provisioning system would.
[2/4] Waiting for etcd-4 to start
[3/4] Syncing etcd-4
[4/4] Promoting etcd-4
      No response to MemberPromote; a status check shows that it took effect.
Added etcd-4 to demo as a voter (N). 4 voters, failure tolerance 1.

What happened:
  1. The worker sent 1 MemberPromote request.
  2. The proxy dropped 1 response.
  3. Instead of retrying, promote_learner polled etcd and saw the promotion.
  4. The workflow confirmed it with the check_status activity:
     "No response to MemberPromote: checking whether etcd-4 is a voter"
     If the worker had died, this check would have decided whether to retry.
  5. etcd's own metrics count 1 promotion and 0 failed attempts.

To see the workflow in the Temporal UI, run `memberflow demo --keep`.
Stopped all demo processes.
"""


@pytest.fixture(scope="module", autouse=True)
def require_proc():
    if not Path("/proc/self/environ").exists():
        skip_unavailable("run this test on Linux, because it finds processes through /proc")


def program_variables():
    """Return the variables that point the demo at the programs that the other tests use."""
    return {program.variable: str(find_program(program, print)) for program in PROGRAMS.values()}


class Demo:
    """A running `memberflow demo`. Its processes are identified by a marker in their environment."""

    def __init__(self, directory, *args):
        self._parent = directory
        marker = str(uuid4())
        self._marker = f"DEMO_MARK={marker}".encode()
        overrides = {**program_variables(), "DEMO_MARK": marker, "TMPDIR": str(directory)}
        self.env = {**clean_environment(), **overrides, **DEAD_PROXY}
        self.command = Command(self.env, "demo", *args, interpreter=True)

    @property
    def directory(self):
        """The demo's temporary directory."""
        [directory] = self._parent.glob("memberflow-demo-*")
        return directory

    def wait_for_output(self, pattern):
        """Wait until stderr matches the pattern, and return the match."""
        return eventually(
            lambda: re.search(pattern, self.command.stderr_so_far()), f"the demo to print {pattern!r}", 60
        )

    def signal_and_wait(self, signum):
        """Send a signal, and return the command's result."""
        self.command.send_signal(signum)
        return self.command.wait(EXIT_TIMEOUT)

    def processes(self):
        """Return the command line of each of the demo's processes, by PID."""
        command_lines = {}
        for process in Path("/proc").glob("[0-9]*"):
            try:
                if self._marker in (process / "environ").read_bytes().split(b"\0"):
                    command_lines[int(process.name)] = (process / "cmdline").read_text().replace("\0", " ")
            except OSError:
                continue
        return command_lines

    def count_processes(self, *words):
        """Return, for each word, the number of processes whose command line contains it."""
        lines = self.processes().values()
        return [sum(word in line for line in lines) for word in words]

    def kill(self):
        for pid in self.processes():
            os.kill(pid, signal.SIGKILL)
        self.command.kill()


@pytest.fixture
def demo(etcd_binary, tmp_path_factory):
    """Yield a factory for demos. Any leftover processes are killed after the test."""
    started = []

    def start(*args):
        started.append(Demo(tmp_path_factory.mktemp("a b"), *args))  # the space tests shell quoting
        return started[-1]

    yield start
    for instance in started:
        instance.kill()


def test_demo_promotes_once_despite_lost_response(demo):
    """The output tells exactly that story, without retries or warnings, and no process is left."""
    instance = demo("--json")
    result = instance.command.wait()
    assert result.code == 0, result
    outcome = result.json
    expected = {"ok": True, "outcome": "promoted", "voters": ["etcd-1", "etcd-2", "etcd-3", "etcd-4"]}
    expected |= {"promote_calls": 1, "responses_lost": 1, "promote_failures": 0, "verified": True}
    assert expected == {key: outcome[key] for key in expected}
    assert outcome["attempts"]["promote"] == 1
    story = re.sub(r"(?m)^(Connecting to the local Temporal dev server|Waiting for a worker) …\n", "", result.stderr)
    assert re.sub(r"(?<=:)\d{4,5}|(?<=\()[\d.]+s(?=\))", "N", without_sync_details(story)) == STORY
    assert instance.processes() == {}


def test_demo_runs_from_directory_outside_default_sys_path(etcd_binary, tmp_path):
    """As in the self-contained executable, only the first process is told where the packages are."""
    installed = Path(sysconfig.get_path("purelib"))
    site_packages = tmp_path / "site-packages"
    site_packages.mkdir()
    packages = [ROOT / name for name in ("activities", "memberflow", "workflows", "worker.py")]
    for entry in (*packages, *installed.iterdir()):
        (site_packages / entry.name).symlink_to(entry)
    program = f"import sys; sys.path.insert(0, {str(site_packages)!r}); from memberflow.__main__ import main; main()"
    env = {**clean_environment(), **program_variables()}
    command = [sys._base_executable, "-P", "-c", program, "demo"]
    result = subprocess.run(command, env=env, capture_output=True, text=True, timeout=120, check=False)
    assert result.returncode == 0, result
    assert "Added etcd-4 to demo as a voter" in result.stderr, result


def test_failed_demo_reports_the_cause(demo):
    instance = demo("--keep")
    instance.wait_for_output(LEARNER_ADDED)
    [member] = eventually(
        lambda: [pid for pid, line in instance.processes().items() if "/etcd-4/data" in line], "etcd-4"
    )
    os.kill(member, signal.SIGSTOP)
    cancel = Command(
        {**instance.env, "TEMPORAL_ADDRESS": f"unix:{instance.directory}/temporal.sock"}, "cancel", "demo", "etcd-4"
    )
    result = instance.command.wait(EXIT_TIMEOUT)
    cancel.discard()
    assert result.code == 1, result
    assert "Error: Rolled back the join of etcd-4: cancelled by " in result.stderr, result


@pytest.mark.parametrize("step", [ETCD_STARTING, TEMPORAL_STARTING, LEARNER_ADDED])
def test_interrupted_demo_leaves_no_processes(demo, step):
    """It exits promptly with code 130, at whatever step it is interrupted."""
    instance = demo("--json")
    instance.wait_for_output(re.escape(step))
    eventually(lambda: all(instance.count_processes("memberflow.local.relay", "--data-dir")), "its first processes")
    result = instance.signal_and_wait(signal.SIGINT)
    assert result.code == 130, result
    assert result.json["code"] == 130, result
    assert instance.processes() == {}


def test_second_interrupt_does_not_abort_cleanup(demo):
    instance = demo()
    instance.wait_for_output(LEARNER_ADDED)
    eventually(lambda: all(instance.count_processes("from worker import")), "its worker")
    instance.command.interrupt()
    assert instance.signal_and_wait(signal.SIGINT).code == 130
    assert instance.processes() == {}


@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGHUP], ids=lambda signum: signum.name)
def test_terminated_demo_leaves_no_processes(demo, signum):
    """Closing the terminal or stopping the service has the same effect as Ctrl-C."""
    instance = demo()
    instance.wait_for_output(TEMPORAL_STARTING)
    eventually(
        lambda: all(instance.count_processes("memberflow.local.relay", "--data-dir", "start-dev")),
        "its first processes",
    )
    assert instance.signal_and_wait(signum).code != 0
    assert instance.processes() == {}


def assert_ui_shows_completed_run(url):
    """Assert that the Temporal UI serves the page at `url`, and that the run it refers to has completed."""
    parts = re.fullmatch(r"http://(.+):(\d+)(/namespaces/default/workflows/([^/]+)/([^/]+)/history)", url)
    name, port, path, workflow_id, run_id = parts.groups()

    def get(path):
        # Browsers resolve every *.localhost name to loopback, but the system resolver may not.
        request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", headers={"Host": f"{name}:{port}"})
        return urllib.request.urlopen(request, timeout=10)

    with get(path) as page:
        assert "text/html" in page.headers["Content-Type"]
    with get(f"/api/v1/namespaces/default/workflows/{workflow_id}?execution.runId={run_id}") as response:
        info = json.load(response)["workflowExecutionInfo"]
    assert info["execution"] == {"workflowId": workflow_id, "runId": run_id}
    assert info["status"] == "WORKFLOW_EXECUTION_STATUS_COMPLETED"


def test_keep_leaves_demo_running_until_interrupted(demo):
    """The printed address and UI link work."""
    instance = demo("--keep")
    [address] = shlex.split(instance.wait_for_output(r"export TEMPORAL_ADDRESS=(.+)")[1])
    instance.wait_for_output(re.escape(f"Logs are in {instance.directory}. Press Ctrl-C to stop."))
    env = {**clean_environment(), "TEMPORAL_ADDRESS": address}
    seconds = float(instance.wait_for_output(r"as a voter \(([\d.]+)s\)")[1])
    assert seconds < 60
    assert_ui_shows_completed_run(instance.wait_for_output(r"Temporal UI \(private to your user\): (\S+)\n")[1])
    watched = Command(env, "watch", "demo", "etcd-4", "--json").wait()
    assert watched.code == 0, watched
    assert watched.json["outcome"] == "promoted"
    status = Command(env, "status", "demo", "--json").wait()
    assert status.code == 0, status
    assert [member["state"] for member in status.json["status"]["members"]] == ["healthy"] * 4
    assert instance.count_processes("--data-dir", "memberflow.local.relay", "from worker import", "start-dev") == [
        4,
        1,
        1,
        1,
    ]
    assert instance.command.is_running()
    result = instance.signal_and_wait(signal.SIGINT)
    assert result.code == 130, result
    assert result.stdout == "", result
    assert instance.processes() == {}
