"""Locates the repository's files."""

from __future__ import annotations

from pathlib import Path

ROOT = Path(__file__).parents[2]
#: The recorded workflow histories, in one directory per release.
HISTORIES = ROOT / "tests" / "histories"


def recorded_histories() -> list[Path]:
    """Return the history files of all releases."""
    return sorted(HISTORIES.glob("*/*.json"))
