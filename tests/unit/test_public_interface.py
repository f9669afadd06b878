"""Nothing disappears from the public interface, or changes its type."""

from __future__ import annotations

import pytest

from tools import public_interface
from tools.public_interface import current, recorded, render


def test_nothing_was_removed_or_changed():
    """Before the first release, `make reference` accepts such a change. After it, see the header of the file."""
    assert sorted(recorded() - current()) == [], "this breaks the public interface in docs/public-interface.txt"


def test_additions_are_recorded():
    assert sorted(current() - recorded()) == [], "run `make reference`"


@pytest.mark.parametrize(("heading", "is_kept"), [("## [Unreleased]", False), ("## [0.1.0] - 2027-01-04", True)])
def test_regenerating_drops_nothing_once_there_is_a_release(heading, is_kept, monkeypatch):
    monkeypatch.setattr(public_interface, "recorded", lambda: {"failure code Forgotten"})
    assert ("failure code Forgotten\n" in render(f"# Changelog\n\n{heading}\n")) is is_kept
