"""
Every change on clusters of every supported version, and of two neighbours.

`make versions` takes ten minutes, and prints a row for each cluster. The exit code is 1 when a change did not end as it
should. With `--build` it only builds the servers.
"""

from __future__ import annotations

import argparse
import sys

from support.harness.core import Harness
from support.harness.etcd_versions import MINORS, latest_binary
from tools.environment import standalone_harness
from tools.versions.courses import COURSES, MIXES, TOO_OLD, Mix, build, refused_by_etcd, took

HEADS = ("voters ← new members", *COURSES)


def row_of(harness: Harness, mix: Mix) -> tuple[str, ...]:
    """The seconds of each course, or why it failed. Each failure is followed by a fresh cluster."""
    cells, cluster = [], build(harness, mix)
    for course in COURSES.values():
        try:
            cells.append(f"{took(course, cluster, mix):.1f} s")
        except AssertionError as error:
            print(error, file=sys.stderr)
            cells.append("**FAILED**")
            harness.clean_up()
            cluster = build(harness, mix)
    harness.clean_up()
    return (str(mix), *cells)


def too_old_row(harness: Harness, mix: Mix) -> tuple[str, ...]:
    """Etcd itself does not start this newcomer."""
    cluster = build(harness, mix)
    try:
        seconds = refused_by_etcd(cluster, mix)
        cell = f"rolled back after a `start_timeout` of {seconds}"
    except AssertionError as error:
        print(error, file=sys.stderr)
        cell = "**FAILED**"
    harness.clean_up()
    return (str(mix), cell, *("" for _ in list(COURSES)[1:]))


def line(cells: tuple[str, ...]) -> str:
    return "| " + " | ".join(cells) + " |"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--build", action="store_true")
    for minor in MINORS:
        latest_binary(minor)
    if parser.parse_args().build:
        return 0
    lines = [line(HEADS), line(("---",) * len(HEADS))]
    print(*lines, sep="\n", flush=True)
    with standalone_harness("versions") as harness:
        for take, mixes in ((row_of, MIXES), (too_old_row, TOO_OLD)):
            for mix in mixes:
                lines.append(line(take(harness, mix)))
                print(lines[-1], flush=True)
    return 1 if "FAILED" in "".join(lines) else 0


if __name__ == "__main__":
    sys.exit(main())
