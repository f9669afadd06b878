"""The Temporal dev server runs under a UID without a passwd entry, as is common in containers."""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path

import pytest

from memberflow.local.programs import TEMPORAL, check_version
from memberflow.settings import quiet_runtime
from support.harness.dev_server import DevServer, temporal_cli
from support.harness.etcd_tools import require_root

UID = 54321


@pytest.fixture
def directory():
    """Yield a directory that other users can read, unlike pytest's own."""
    path = Path(tempfile.mkdtemp(prefix="memberflow-unknown-uid-"))
    path.chmod(0o755)
    yield path
    shutil.rmtree(path)


async def test_dev_server_runs_under_unknown_uid(directory, monkeypatch):
    require_root("act as another user")
    binary = shutil.copy(temporal_cli(), directory / "temporal")
    command = directory / "as-another-user"
    command.write_text(f'#!/bin/sh\nexec setpriv --reuid {UID} --clear-groups -- {binary} "$@"\n')
    command.chmod(0o755)
    monkeypatch.setattr("support.harness.dev_server.temporal_cli", lambda: str(command))
    for name in ("USER", "HOME"):
        monkeypatch.delenv(name, raising=False)
    assert check_version(TEMPORAL, command) >= TEMPORAL.min_version
    server = DevServer(directory)
    try:
        client = await server.start(quiet_runtime())
        assert (await client.count_workflows("")).count == 0
    finally:
        await server.stop()
