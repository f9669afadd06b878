"""Fixtures for the contract tests."""

from __future__ import annotations

import pytest
from backends import FakeBackend, RealBackend


@pytest.fixture(params=["fake", "real"])
def backend(request):
    """Return a fake or real cluster. The test's `voters` marker sets its size, which defaults to three."""
    marker = request.node.get_closest_marker("voters")
    size = marker.args[0] if marker else 3
    return (
        FakeBackend(size) if request.param == "fake" else RealBackend(request.getfixturevalue("harness").cluster(size))
    )
