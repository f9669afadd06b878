"""The commands of an operator's day, on a terminal of 80 columns: the answer first, and a next step that runs."""

from __future__ import annotations

import fcntl
import os
import pty
import re
import struct
import termios
from pathlib import Path
from threading import Thread

import pytest
from typer import Context
from typer.main import get_command

from memberflow.__main__ import app
from support.harness.command import _ForkedCommand

COLUMNS = 80
CONTROL = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")
# It is never split, and the folder of a test can be longer than a line.
PATH = re.compile(r"/\S+")
# These change nothing, so a next step that names one is tried.
LOOKS = ("status", "watch", "env", "changes")


class Screen:
    """A terminal of 80 columns, and all that was written to it."""

    def __init__(self):
        self._ours, theirs = pty.openpty()
        fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", 40, COLUMNS, 0, 0))
        self._theirs = theirs
        self.path = Path(os.ttyname(theirs))
        self._written = b""
        self._reading = Thread(target=self._read)
        self._reading.start()

    def _read(self):
        while True:
            try:
                self._written += os.read(self._ours, 4096)
            except OSError:  # its last writer has closed it
                return

    def close(self):
        """The text, after the last writer has ended."""
        os.close(self._theirs)
        self._reading.join()
        os.close(self._ours)
        return self._written.decode().replace("\r\n", "\n")


@pytest.fixture
def typed(harness):
    """Types a command. Returns its exit code and its answer, after a look at every line that it wrote."""

    def run(*words):
        out, err = Screen(), Screen()
        code = _ForkedCommand({**harness.env, "TERM": "xterm"}, words, out.path, err.path).wait(120)
        answer, beside = out.close(), err.close()
        lines = [line for text in (answer, beside) for line in re.split(r"[\r\n]", CONTROL.sub("", text))]
        assert [line for line in lines if len(line) > COLUMNS and not PATH.fullmatch(line)] == [], words
        # What was drawn before is gone by now.
        told = CONTROL.sub("", answer) or CONTROL.split(beside)[-1]
        for step in next_steps(told):
            check_step(harness, step)
        return code, " ".join(told.split())

    return run


def next_steps(text):
    """The commands that a `Next:` names, without the line breaks of the terminal."""
    for paragraph in re.findall(r"^Next: (.*?)(?=^\S+:|^ |\Z)", text, re.MULTILINE | re.DOTALL):
        yield from re.findall(r"`memberflow ([^`]+)`", " ".join(paragraph.replace("\\\n", " ").split()))


def check_step(harness, step):
    """The command exists with these arguments. One that only looks is run."""
    words, group = step.split(), get_command(app)
    name, command, rest = group.resolve_command(Context(group), words)
    command.make_context(name, rest)
    if name in LOOKS:
        waits = ["--timeout", "0s"] if name == "watch" else []
        assert harness.run(*words, *waits).code in (0, 1, 4), step


def test_the_day_of_an_operator(harness, typed, tmp_path):
    """A join that is asked for, started and watched, and removals that are refused on the way."""
    cluster = harness.cluster()
    new, name, voter = cluster.new_member(), cluster.name, cluster.members[0].name
    url = ("--peer-url", new.peer_url)
    assert typed("status", name)[1].startswith(f"{name}: 3 voters, etcd 3.")
    code, told = typed("join", name, new.name, *url, "--dry-run")
    can = f"{new.name} can join {name} now: 3 voters become 4, and 1 may die, as before."
    assert (code, told.startswith(can)) == (0, True), told
    file = tmp_path / "join.env"
    code, told = typed("join", name, new.name, *url, "--until", "added", "--env-file", str(file))
    added = rf"{new.name} is added to {name} as a learner \([\d.]+ s\)\. Next: start etcd"
    assert (code, bool(re.match(added, told))) == (0, True), told
    told = typed("status", name)[1]
    assert f"Running: {new.name} joins {name}: 2/4 starts" in told
    assert re.search(rf"{new.name} [0-9a-f]+ learner not started", told)
    code, told = typed("watch", name, new.name, "--timeout", "1s")
    assert (code, told.startswith(f"The time is over, and the change is open: {new.name} joins")) == (4, True), told

    told = typed("remove", name, new.name)[1]
    assert told.startswith(f"Refused, nothing was changed: {new.name} is being joined at this moment"), told
    code, told = typed("remove", name, voter)
    assert (code, told.startswith("Refused, nothing was changed: 3 voters would become 2")) == (5, True), told
    assert f"Next: `memberflow replace {name} {voter} NAME --peer-url URL`" in told
    assert typed("remove", name, voter, "--dry-run")[1].startswith("Refused: 3 voters would become 2")
    code, told = typed("remove", name, "etcd-33")
    assert (code, "has no member etcd-33, and this command has no record of removing it" in told) == (5, True), told
    assert typed("remove", name, "etcd-33", "--ignore-missing")[0] == 0

    new.start(dict(line.split("=", 1) for line in file.read_text().splitlines()))
    code, told = typed("watch", name, new.name)
    assert (code, told.startswith(f"{new.name} votes in {name} (")) == (0, True), told
    code, told = typed("doctor")
    assert (code, told.startswith("Temporal, the workers and cluster")) == (0, True), told
    assert typed("watch", name) == (0, f"No change of {name} is open.")
    assert f"join {new.name}: promoted" in typed("changes", name)[1]


def test_a_cancelled_join(harness, typed):
    """Its values are over, and the next step says how to get new ones."""
    cluster = harness.cluster()
    new, name = cluster.new_member(), cluster.name
    assert typed("join", name, new.name, "--peer-url", new.peer_url, "--no-wait")[0] == 0
    assert typed("cancel", name, new.name)[1].startswith(f"The join of {new.name} is cancelled by ")
    code, told = typed("env", name, new.name)
    assert (code, "did not succeed: its values must not be used" in told) == (1, True), told


def test_a_refused_join(harness, typed):
    """There never were values, and the same join again would not bring any."""
    cluster = harness.cluster()
    voter, name = cluster.members[0].name, cluster.name
    assert typed("join", name, voter, "--peer-url", cluster.new_member().peer_url)[0] == 5
    code, told = typed("env", name, voter)
    assert (code, f"was refused, so there are no values: the name {voter} belongs to" in told) == (1, True), told
    assert f"Next: `memberflow status {name}`" in told
