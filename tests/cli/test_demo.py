"""The demo: what it claims is what happened, and nothing of it is left behind, however it ends."""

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

from memberflow.local.processes import clean_environment
from memberflow.settings import cache_dir
from support.harness.core import Command, eventually

ROOT = Path(__file__).parents[2]
# Seconds; an interrupt is somebody who waits for the prompt.
PROMPT = 20

pytestmark = pytest.mark.skipif(not Path("/proc/self/environ").exists(), reason="processes are found through /proc")


class Demo:
    """A running `memberflow demo`; its processes are known by a mark in their environment."""

    def __init__(self, folder, *args):
        self._parent = folder
        mark = str(uuid4())
        self._mark = f"DEMO_MARK={mark}".encode()
        own = {"MEMBERFLOW_CACHE": str(cache_dir()), "DEMO_MARK": mark, "TMPDIR": str(folder)}
        self.env = {**clean_environment(), **own}
        self.command = Command(self.env, "demo", *args, interpreter=True)

    @property
    def directory(self):
        """The temporary folder with its data."""
        [folder] = self._parent.glob("memberflow-demo-*")
        return folder

    def until(self, said):
        """Waits until it has said something, and returns that."""
        return eventually(lambda: re.search(said, self.command.stderr_so_far()), f"the demo to say {said!r}", 60)

    def end_by(self, sign):
        """How it ended, after one more signal."""
        self.command.send_signal(sign)
        return self.command.wait(PROMPT)

    def processes(self):
        """The command lines of what runs, by process ID."""
        found = {}
        for process in Path("/proc").glob("[0-9]*"):
            try:
                if self._mark in (process / "environ").read_bytes().split(b"\0"):
                    found[int(process.name)] = (process / "cmdline").read_text().replace("\0", " ")
            except OSError:
                continue
        return found

    def running(self, *words):
        """How many of its processes have each of these words in their command line."""
        lines = self.processes().values()
        return [sum(word in line for line in lines) for word in words]

    def end(self):
        for pid in self.processes():
            os.kill(pid, signal.SIGKILL)
        self.command.kill()


@pytest.fixture
def demo(etcd_binary, tmp_path_factory):
    """Starts demos; whatever one leaves behind ends with the test."""
    started = []

    def start(*args):
        started.append(Demo(tmp_path_factory.mktemp("a b"), *args))  # what it prints can be pasted all the same
        return started[-1]

    yield start
    for one in started:
        one.end()


def test_the_demo_shows_what_it_claims(demo):
    """One voter more, one promote sent, its answer lost, no failure in etcd's own count; then all is gone."""
    show = demo("--json")
    end = show.command.wait()
    assert end.code == 0, end
    answer = end.json
    expected = {"ok": True, "outcome": "promoted", "voters": ["etcd-1", "etcd-2", "etcd-3", "etcd-4"]}
    expected |= {"promote_calls": 1, "responses_lost": 1, "promote_failures": 0, "verified": True}
    assert expected == {key: answer[key] for key in expected}
    assert answer["attempts"]["promote"] == 1
    assert re.findall(r"^(\d)\. ", end.stderr, re.MULTILINE) == ["1", "2", "3", "4", "5"]
    assert "`memberflow demo --keep`" in end.stderr
    assert show.processes() == {}


def test_it_runs_from_a_folder_that_python_does_not_know(etcd_binary, tmp_path):
    """As from the self-contained file: only the first process is told where the program lies."""
    installed = Path(sysconfig.get_path("purelib"))
    place = tmp_path / installed.relative_to(sys.prefix)  # Temporal's program is in `bin` beside it
    place.mkdir(parents=True)
    (tmp_path / "bin").symlink_to(Path(sys.prefix) / "bin")
    ours = [ROOT / name for name in ("activities", "memberflow", "workflows", "worker.py")]
    for entry in (*ours, *installed.iterdir()):
        (place / entry.name).symlink_to(entry)
    program = f"import sys; sys.path.insert(0, {str(place)!r}); from memberflow.__main__ import main; main()"
    env = {**clean_environment(), "MEMBERFLOW_CACHE": str(cache_dir())}
    command = [sys._base_executable, "-P", "-c", program, "demo"]
    ran = subprocess.run(command, env=env, capture_output=True, text=True, timeout=120, check=False)
    assert (ran.returncode, "etcd-4 is a voter" in ran.stderr) == (0, True), ran


def test_a_demo_that_fails_says_why(demo):
    """In a sentence, as `join` would."""
    show = demo("--keep")
    show.until("4. etcd-4 is added")
    [member] = eventually(lambda: [pid for pid, line in show.processes().items() if "/etcd-4/data" in line], "etcd-4")
    os.kill(member, signal.SIGSTOP)
    cancel = Command(
        {**show.env, "TEMPORAL_ADDRESS": f"unix:{show.directory}/temporal.sock"}, "cancel", "demo", "etcd-4"
    )
    end = show.command.wait(PROMPT)
    cancel.discard()
    assert (end.code, "memberflow: The join of etcd-4 is cancelled" in end.stderr) == (1, True), end


@pytest.mark.parametrize(
    "step", ["1. Three etcd members start", "2. Temporal's dev server starts", "4. etcd-4 is added"]
)
def test_an_interrupted_demo_leaves_nothing_behind(demo, step):
    """Soon, whatever had been started by then; it has not succeeded, and says so."""
    show = demo("--json")
    show.until(re.escape(step))
    eventually(lambda: all(show.running("memberflow.etcd.relay", "--data-dir")), "its first processes")
    end = show.end_by(signal.SIGINT)
    assert (end.code, end.json["code"]) == (130, 130), end
    assert show.processes() == {}


def test_an_impatient_person_interrupts_twice(demo):
    """The second one must not leave behind what the first one was about to stop."""
    show = demo()
    show.until("4. etcd-4 is added")
    eventually(lambda: all(show.running("from worker import")), "its worker")
    show.command.interrupt()
    assert show.end_by(signal.SIGINT).code == 130
    assert show.processes() == {}


@pytest.mark.parametrize("sign", [signal.SIGTERM, signal.SIGHUP], ids=lambda sign: sign.name)
def test_a_terminated_demo_leaves_nothing_behind(demo, sign):
    """A closed terminal or a stopped service ends it as an interrupt does."""
    show = demo()
    show.until("2. Temporal's dev server starts")
    eventually(lambda: all(show.running("memberflow.etcd.relay", "--data-dir", "start-dev")), "its first processes")
    assert show.end_by(sign).code != 0
    assert show.processes() == {}


def look_in_ui(url):
    """The workflow and run that an address in Temporal's UI names; the page, and what it asks for, is there."""
    parts = re.fullmatch(r"http://(.+):(\d+)(/namespaces/default/workflows/([^/]+)/([^/]+)/history)", url)
    name, port, path, workflow_id, run_id = parts.groups()

    def get(path):
        # A browser takes every name under localhost for this machine. Other programs ask the system.
        request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", headers={"Host": f"{name}:{port}"})
        return urllib.request.urlopen(request, timeout=10)

    with get(path) as page:
        assert "text/html" in page.headers["Content-Type"]
    with get(f"/api/v1/namespaces/default/workflows/{workflow_id}?execution.runId={run_id}") as answer:
        info = json.load(answer)["workflowExecutionInfo"]
    assert info["execution"] == {"workflowId": workflow_id, "runId": run_id}
    assert info["status"] == "WORKFLOW_EXECUTION_STATUS_COMPLETED"


def test_a_demo_that_is_kept(demo):
    """It tells how to look at it and how long it took, that works as it is told, and it stays until interrupted."""
    show = demo("--keep")
    [address] = shlex.split(show.until(r"export TEMPORAL_ADDRESS=(.+)")[1])
    show.until(re.escape(f"Logs are in {show.directory}. Ctrl-C stops everything."))
    env = {**clean_environment(), "TEMPORAL_ADDRESS": address}
    took = float(show.until(r"This took (\d+) s\.")[1])
    assert took < 60
    look_in_ui(show.until(r"Temporal's UI, for you alone: (\S+)\n")[1])
    watched = Command(env, "watch", "demo", "etcd-4", "--json").wait()
    assert watched.code == 0, watched
    assert watched.json["outcome"] == "promoted"
    status = Command(env, "status", "demo", "--json").wait()
    assert status.code == 0, status
    assert len(status.json["status"]["statuses"]) == 4
    assert show.running("--data-dir", "memberflow.etcd.relay", "from worker import", "start-dev") == [4, 1, 1, 1]
    assert show.command.is_running()
    end = show.end_by(signal.SIGINT)
    assert (end.code, end.stdout) == (130, ""), end
    assert show.processes() == {}
