"""Fixtures for the unit tests."""

from __future__ import annotations

import pytest
from config_directory import ConfigDirectory


@pytest.fixture
def worker(tmp_path):
    """Return an empty directory for a worker's clusters file."""
    return ConfigDirectory(tmp_path)
