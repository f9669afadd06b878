"""Machines whose clocks are wrong, as on a first boot before NTP."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

from support.harness.etcd_tools import unavailable


def shifted(by: str) -> dict[str, str]:
    """The environment of a process whose clock is wrong by this much: `+20m`, `-75s`. Durations stay right."""
    if not shutil.which("faketime"):
        unavailable("faketime is missing: apt-get install faketime")
    command = ("faketime", "--exclude-monotonic", "-f", by, "env")
    lines = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
    found = dict(line.split("=", 1) for line in lines if line.startswith(("LD_PRELOAD=", "FAKETIME")))
    return found | {"FAKETIME_DONT_FAKE_MONOTONIC": "1", "PYTHONPATH": str(Path(__file__).parents[1] / "wrong_clock")}
