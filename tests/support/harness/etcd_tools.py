"""Builds etcd's own tools at the pinned version, and skips tests whose prerequisites are missing."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import NoReturn

import pytest

from memberflow.local.binary import GO_MODULE_DIR, _build
from memberflow.settings import cache_dir

#: Contains one directory per Go module that is built for the tests.
GO_MODULES = Path(__file__).parent / "go"


def skip_unavailable(reason: str) -> NoReturn:
    """Skip the test because a prerequisite is missing. On CI, which must run every test, fail instead."""
    if os.environ.get("CI") == "true":
        pytest.fail(reason)
    pytest.skip(reason)


def pinned_version() -> str:
    """Return the pinned etcd version."""
    return str(json.loads((GO_MODULE_DIR / "version.json").read_text())["version"])


def tool(name: str) -> Path:
    """Return the path of an etcd tool, built from its Go module and cached."""
    binary = cache_dir() / f"{name}-{pinned_version()}"
    if not binary.exists():
        _build(binary, pinned_version(), GO_MODULES / name, print)
    return binary
