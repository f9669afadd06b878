"""Builds etcd's own tools at the pinned version, and skips tests whose prerequisites are missing."""

from __future__ import annotations

import os
from pathlib import Path
from typing import NoReturn

import pytest

from memberflow.local.programs import ETCD, GoModule, fetch_once

#: Contains one directory per Go module that is built for the tests.
GO_MODULES = Path(__file__).parent / "go"


def skip_unavailable(reason: str) -> NoReturn:
    """Skip the test because a prerequisite is missing. On CI, which must run every test, fail instead."""
    if os.environ.get("CI") == "true":
        pytest.fail(reason)
    pytest.skip(reason)


def pinned_version() -> str:
    """Return the pinned etcd version."""
    return ETCD.release.version


def tool(name: str) -> Path:
    """Return the path of an etcd tool, built from its Go module and cached."""
    return fetch_once(GoModule(GO_MODULES / name, pinned_version()), name, print)
