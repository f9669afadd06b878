"""Fixtures for the CLI tests."""

from __future__ import annotations

import pytest
from dedicated_worker import DedicatedWorker


@pytest.fixture
def dedicated(harness, tmp_path):
    """Start a worker on its own task queue, which the test may kill."""
    dedicated = DedicatedWorker(harness, tmp_path)
    dedicated.start()
    yield dedicated
    dedicated.stop()
