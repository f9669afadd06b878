"""
Run random changes under random faults, and check the guarantees: `make chaos SEED=1 CHANGES=20`.

A simulated operator also cancels, terminates, resets, deletes or pauses some of the changes directly in Temporal, while
a second change is queued and a request may still be in flight. Prints one row per change, followed by a summary. Exits
with code 1 if a guarantee was violated.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter

from support.harness.clock_skew import skewed_clock_env
from support.harness.core import Harness
from tools.chaos.plan import Step, generate_steps
from tools.chaos.runner import StepResult, run_step
from tools.chaos.testbed import CLOCK_SKEWS, Testbed
from tools.environment import standalone_harness

HEADINGS = ("#", "change", "fault", "operator action", "outcome", "seconds", "longest write gap", "violated guarantees")


def print_row(*cells: object) -> None:
    print("| " + " | ".join(str(cell).replace("|", "/").replace("\n", " ") for cell in cells) + " |", flush=True)


def print_result(step: Step, result: StepResult) -> None:
    print_row(
        step.number,
        result.change,
        result.fault,
        ", ".join(result.operator_commands),
        " ".join(result.outcomes),
        f"{result.seconds:.0f}",
        f"{result.write_gap:.1f}",
        ", ".join(result.violations) or "none",
    )


def run_steps(harness: Harness, seed: int, count: int) -> list[StepResult]:
    """Run and print every step. After a violation, the run continues on a fresh cluster."""
    results = []
    testbed = Testbed(harness)
    print_row(*HEADINGS)
    print_row(*("---" for _ in HEADINGS))
    for step in generate_steps(seed, count):
        result = run_step(testbed, step)
        results.append(result)
        print_result(step, result)
        if result.violations:
            (harness.directory / f"change-{step.number}.txt").write_text(result.details)
            testbed.close()
            testbed = Testbed(harness)
    if lost := testbed.writes.lost():
        results[-1].violations.append(f"{len(lost)} acknowledged writes were lost, starting with {lost[0]}")
        print(results[-1].violations[-1])
    testbed.close()
    return results


def print_summary(seed: int, results: list[StepResult]) -> None:
    """Print a single row that summarizes the run."""
    operations = Counter(result.change.split()[0] for result in results)
    outcomes = Counter(outcome for result in results for outcome in result.outcomes)
    print("\nseed, joins, removals, replacements, outcomes, longest write gap, violated guarantees:")
    print_row(
        seed,
        *(operations[operation] for operation in ("join", "remove", "replace")),
        ", ".join(f"{count} {outcome}" for outcome, count in outcomes.most_common()),
        f"{max(result.write_gap for result in results):.1f} s",
        sum(len(result.violations) for result in results) or "none",
    )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, required=True)
    parser.add_argument("--changes", type=int, required=True)
    options = parser.parse_args()
    started_at = time.monotonic()
    with standalone_harness("chaos", abort_timeout=30.0, env=skewed_clock_env(CLOCK_SKEWS[0])) as harness:
        results = run_steps(harness, options.seed, options.changes)
    failures = sum(bool(result.violations) for result in results)
    print_summary(options.seed, results)
    minutes = (time.monotonic() - started_at) / 60
    verdict = f"{failures} violated a guarantee (logs: {harness.directory})" if failures else "no guarantee violated"
    print(f"\nseed {options.seed}: {len(results)} changes in {minutes:.0f} minutes, {verdict}")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
