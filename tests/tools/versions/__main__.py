"""
Run every operation on each supported etcd version, and on clusters that mix two adjacent minor versions.

This takes about ten minutes, and prints one row per cluster. It exits with code 1 if a change did not have
the expected outcome. `make versions` runs it.
"""

from __future__ import annotations

import sys

from support.harness.core import Harness
from support.harness.etcd_versions import MINORS, OLD_RELEASES, latest_binary, old_binary
from tools.environment import standalone_harness
from tools.versions.scenarios import (
    MIXES,
    SCENARIOS,
    TOO_OLD,
    VersionMix,
    build_cluster,
    join_too_old_member,
    time_scenario,
)

HEADINGS = ("voters (**leader**) ← new members", *SCENARIOS)


def run_scenarios(harness: Harness, mix: VersionMix) -> tuple[str, ...]:
    """Return a row with the duration of each scenario. After a failure, the row continues on a fresh cluster."""
    cells, cluster = [], build_cluster(harness, mix)
    for scenario in SCENARIOS.values():
        try:
            cells.append(f"{time_scenario(scenario, cluster, mix):.1f} s")
        except AssertionError as error:
            print(error, file=sys.stderr)
            cells.append("**FAILED**")
            harness.clean_up()
            cluster = build_cluster(harness, mix)
    harness.clean_up()
    return (str(mix), *cells)


def run_too_old_member(harness: Harness, mix: VersionMix) -> tuple[str, ...]:
    """Return the row for a new member that is too old for etcd to start it."""
    cluster = build_cluster(harness, mix)
    try:
        start_timeout = join_too_old_member(cluster, mix)
        cell = f"rolled back after a `start_timeout` of {start_timeout}"
    except AssertionError as error:
        print(error, file=sys.stderr)
        cell = "**FAILED**"
    harness.clean_up()
    return (str(mix), cell, *("" for _ in list(SCENARIOS)[1:]))


def format_row(cells: tuple[str, ...]) -> str:
    return "| " + " | ".join(cells) + " |"


def main() -> int:
    for minor in MINORS:
        latest_binary(minor)
    for release in OLD_RELEASES:
        old_binary(release)  # for old_releases.py, whose tests have a timeout
    lines = [format_row(HEADINGS), format_row(("---",) * len(HEADINGS))]
    print(*lines, sep="\n", flush=True)
    with standalone_harness("versions") as harness:
        for run_row, mixes in ((run_scenarios, MIXES), (run_too_old_member, TOO_OLD)):
            for mix in mixes:
                lines.append(format_row(run_row(harness, mix)))
                print(lines[-1], flush=True)
    return 1 if "FAILED" in "".join(lines) else 0


if __name__ == "__main__":
    sys.exit(main())
