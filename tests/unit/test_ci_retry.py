"""The second try that `.ci/run` gives failed tests, run with the real Makefile on toy test suites."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from support.repository import ROOT

[RUN_TESTS] = re.findall(r"^run_tests\(\) \{$.*?^\}$", (ROOT / ".ci" / "run").read_text(), re.MULTILINE | re.DOTALL)


def flaky_tests(count):
    """Return the source of `count` tests that fail only on their first try."""
    return f"""
@pytest.mark.parametrize("number", range({count}))
def test_flaky(number):
    marker = Path(f"tried-{{number}}")
    was_tried = marker.exists()
    marker.touch()
    assert was_tried
"""


INTERRUPTED = f"""{flaky_tests(1)}
def test_interrupted():
    raise KeyboardInterrupt

def test_never_reached():
    assert False
"""


def run_tests(checkout, directory, source):
    """Run `run_tests test` on a suite with one file in tests/DIRECTORY. Print the flaky tests if it succeeds."""
    shutil.copy(ROOT / "Makefile", checkout)
    file = checkout / "tests" / directory / "test_toy.py"
    file.parent.mkdir(parents=True)
    file.write_text(f"from pathlib import Path\nimport pytest\n{source}")
    env = {
        "PATH": os.pathsep.join((str(Path(sys.executable).parent), os.environ["PATH"])),
        "MAKEFLAGS": "UV=/bin/true RUN= FETCH=true FIRST=tests N=0",
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "PYTEST_ADDOPTS": "-p xdist.plugin",
    }
    script = f'set -euo pipefail\nflaky=()\n{RUN_TESTS}\nrun_tests test\necho "flaky: ${{flaky[*]}}"'
    return subprocess.run(["bash", "-c", script], cwd=checkout, env=env, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("count", [0, 5])
def test_up_to_five_tests_may_pass_on_their_second_try(tmp_path, count):
    result = run_tests(tmp_path, "unit", flaky_tests(count))
    assert result.returncode == 0, result
    names = [f"tests/unit/test_toy.py::test_flaky[{number}]" for number in range(count)]
    assert result.stdout.splitlines()[-1] == f"flaky: {' '.join(names)}"


def test_second_failure_fails_the_run(tmp_path):
    result = run_tests(tmp_path, "unit", "def test_broken():\n    assert False\n")
    assert result.returncode != 0, result
    assert result.stdout.count("= 1 failed") == 2, result


@pytest.mark.parametrize(
    ("directory", "source", "reason"),
    [
        ("unit", INTERRUPTED, "pytest did not run to its end"),
        ("unit", flaky_tests(6), "6 tests failed"),
        ("guarantees", flaky_tests(1), "tests/guarantees/test_toy.py::test_flaky[0]"),
    ],
    ids=["interrupted", "six failures", "guarantee"],
)
def test_no_second_try(tmp_path, directory, source, reason):
    result = run_tests(tmp_path, directory, source)
    assert result.returncode != 0, result
    assert reason in result.stderr, result
    assert "--last-failed" not in result.stdout, result
