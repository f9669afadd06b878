"""Run the model check on all cores: `make model-check`. Exits with code 1 if it finds a counterexample."""

from __future__ import annotations

import argparse
import gc
import sys
import time
from multiprocessing import Pool

from tools.model_check.limits import NAMES
from tools.model_check.properties import Report
from tools.model_check.run import Bound, check


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--faults", type=int, default=3, help="the number of simultaneous faults")
    parser.add_argument("--faults-with-event", type=int, default=1, help="the same, when an event happens as well")
    parser.add_argument("--sizes", type=int, nargs="+", default=(1, 2, 3, 4, 5), help="the numbers of voters")
    parser.add_argument("--show", type=int, default=10, help="how many counterexamples to print")
    options = parser.parse_args()
    tasks = list(Bound(options.faults, options.faults_with_event, tuple(options.sizes)).worlds())
    report, started = Report(), time.monotonic()
    gc.freeze()  # otherwise every collection in every process scans all the worlds
    with Pool() as pool:
        for done, part in enumerate(pool.imap_unordered(check, tasks, chunksize=8), 1):
            report.add(part)
            if done % max(1, len(tasks) // 10) == 0:
                found, elapsed = len(report.counterexamples), time.monotonic() - started
                print(f"{done}/{len(tasks)} worlds, {found} counterexamples, {elapsed:.0f}s", file=sys.stderr)
    for story in sorted(report.counterexamples, key=lambda story: (story.count(";"), story))[: options.show]:
        print(f"\n{story}")
    print("\n" + ", ".join(f"{count:,} {name}" for name, count in report.counts.items()))
    for name in NAMES:
        print(f"Limit {name!r} accounts for {report.excused[name]:,} decisions")
    print(f"{len(report.counterexamples)} counterexamples in {time.monotonic() - started:.0f}s")
    return int(bool(report.counterexamples))


if __name__ == "__main__":
    sys.exit(main())
