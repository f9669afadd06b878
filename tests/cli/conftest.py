"""Fixtures for the CLI tests."""

from __future__ import annotations

import pytest
from dedicated_worker import DedicatedWorker
from pseudo_terminal import InteractiveCommand


@pytest.fixture
def dedicated(harness, tmp_path):
    """Start a worker on its own task queue, which the test may kill."""
    dedicated = DedicatedWorker(harness, tmp_path)
    dedicated.start()
    yield dedicated
    dedicated.stop()


@pytest.fixture
def interactive(harness, tmp_path):
    """Yield a function that starts a command on a terminal, with `tmp_path` as its working directory."""
    commands = []

    def start(*args, **options):
        commands.append(InteractiveCommand(harness.env, *args, cwd=tmp_path, **options))
        return commands[-1]

    yield start
    for command in commands:
        command.close()
