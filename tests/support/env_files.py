"""Parses the member env that the CLI prints or writes to an env file."""

from __future__ import annotations

from pathlib import Path


def parse_env(text: str) -> dict[str, str]:
    """Return the variables in `text`, every line of which must have the form KEY=value."""
    return dict(line.split("=", 1) for line in text.splitlines())


def read_env_file(path: Path) -> dict[str, str]:
    return parse_env(path.read_text())
