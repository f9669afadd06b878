"""Simulates clock skew, as on a first boot before NTP has synchronized."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

from support.harness.etcd_tools import skip_unavailable


def skewed_clock_env(by: str) -> dict[str, str]:
    """
    Return the environment for a process whose wall clock is offset by `by`, such as `+20m` or `-75s`.

    The monotonic clock is not affected.
    """
    if not shutil.which("faketime"):
        skip_unavailable("faketime is missing: apt-get install faketime")
    command = ("faketime", "--exclude-monotonic", "-f", by, "env")
    lines = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
    env = dict(line.split("=", 1) for line in lines if line.startswith(("LD_PRELOAD=", "FAKETIME")))
    return env | {"FAKETIME_DONT_FAKE_MONOTONIC": "1", "PYTHONPATH": str(Path(__file__).parents[1] / "wrong_clock")}
