"""Checks that the Temporal CLI commands in the documentation are valid."""

from __future__ import annotations

import re
import shlex
import subprocess
from pathlib import Path

import pytest

from memberflow.local.processes import isolated_environment
from support.harness.dev_server import temporal_cli
from support.repository import ROOT

PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").glob("*.md"))]


def documented_commands():
    """Yield the page and the text of each command in a shell block or a code span."""
    for page in PAGES:
        text = page.read_text()
        blocks = "".join(re.findall(r"^```sh\n(.*?)^```", text, re.MULTILINE | re.DOTALL)).replace("\\\n", " ")
        page_commands = re.findall(r"^temporal .+$", blocks, re.MULTILINE) + re.findall(
            r"`(temporal [a-z][^`]+)`", text
        )
        yield from ((page.name, command) for command in page_commands)


def run_temporal(*words):
    env = isolated_environment(Path("/nonexistent"))
    return subprocess.run([temporal_cli(), *words], env=env, capture_output=True, text=True, timeout=60, check=False)


@pytest.mark.parametrize(("page", "command"), list(documented_commands()))
def test_documented_command_and_its_options_exist(page, command, server):
    """A visibility query must also be accepted by the server."""
    _, *words = shlex.split(command, comments=True)
    options = [word for word in words if re.match(r"--?[a-z]", word)]
    subcommand = words[: words.index(options[0])] if options else words
    help_text = run_temporal(*subcommand, "--help").stdout
    assert f"temporal {' '.join(subcommand)} " in help_text
    help_text += run_temporal("options").stdout
    for option in options:
        assert re.search(rf"(?<![\w-]){re.escape(option)}(?![\w-])", help_text), f"{page}: {option}"
    if "--query" in words:
        result = run_temporal(*words, "--address", server.address)
        assert result.returncode == 0, result.stderr
