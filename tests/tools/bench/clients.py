"""Measures what a client sees while a healthy leader is replaced, with memberflow and with etcdctl."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import pairwise

import matplotlib.pyplot as plt

from support.harness.core import Harness
from support.harness.etcd_tools import tool
from support.repository import ROOT
from tools.bench.replacements import Replacement, prepare_replacement, replace_with_etcdctl, replace_with_memberflow
from tools.bench.tables import print_table, summarize
from tools.bench.writer import PUTS_PER_SECOND, TIMEOUT, Put, steady_writes

PLOT = ROOT / "docs" / "write-latency.png"
# Seconds of writing before and after the procedure.
MARGIN = 1.0

PROCEDURES: dict[str, Callable[[Replacement], None]] = {
    "memberflow replace": replace_with_memberflow,
    "etcdctl: remove, add, start": replace_with_etcdctl,
    "etcdctl: move-leader, remove, add, start": partial(replace_with_etcdctl, move_leader=True),
}


@dataclass
class Run:
    """One replacement, and the puts that were sent during it and in its margins."""

    started_at: float
    duration: float
    puts: list[Put]

    @property
    def longest_pause(self) -> float:
        """The longest time in which no put succeeded, in seconds."""
        successes = (put.ended_at for put in self.puts if put.succeeded)
        times = sorted((self.started_at - MARGIN, *successes, self.started_at + self.duration + MARGIN))
        return max(later - earlier for earlier, later in pairwise(times))


def compare_procedures(harness: Harness, runs: int) -> None:
    """Print the results of each procedure, and plot its run with the median pause."""
    tool("etcdctl")  # build it before anything is timed
    results: dict[str, list[Run]] = {name: [] for name in PROCEDURES}
    for _ in range(runs):  # take turns, so that a busy moment of the machine does not fall on a single procedure
        for name, procedure in PROCEDURES.items():
            results[name].append(measure(harness, procedure))
    print_table(
        f"What clients see ({runs} runs, {PUTS_PER_SECOND} puts per second)",
        ("", "duration", "longest write pause", "puts in all runs", "timeouts", "other errors"),
        (format_row(name, measured) for name, measured in results.items()),
    )
    plot({name: sorted(measured, key=lambda run: run.longest_pause)[runs // 2] for name, measured in results.items()})
    print(f"\nWrote {PLOT}")


def measure(harness: Harness, procedure: Callable[[Replacement], None]) -> Run:
    with prepare_replacement(harness) as replacement:
        with steady_writes([m.client_port for m in (replacement.old, *replacement.followers)]) as puts:
            time.sleep(MARGIN)
            started_at = time.monotonic()
            procedure(replacement)
            duration = time.monotonic() - started_at
            time.sleep(MARGIN)
        return Run(started_at, duration, puts)


def format_row(name: str, runs: list[Run]) -> list[str]:
    puts = [put for run in runs for put in run.puts]
    timeouts, failures = sum(put.timed_out for put in puts), sum(not put.succeeded for put in puts)
    return [
        name,
        summarize([run.duration for run in runs], "{:.1f}"),
        summarize([run.longest_pause for run in runs]),
        *(f"{count:,}" for count in (len(puts), timeouts, failures - timeouts)),
    ]


def plot(runs: dict[str, Run]) -> None:
    """Draw the latency of every put against the time at which it was sent, in one panel per procedure."""
    figure, panels = plt.subplots(len(runs), sharex=True, sharey=True, figsize=(8, 5), layout="constrained")
    for panel, (name, run) in zip(panels, runs.items(), strict=True):
        panel.axvspan(0, run.duration, color="0.92", label="replacement in progress")
        for succeeded, style in (
            (True, {"label": "successful put", "color": "tab:blue", "marker": ".", "s": 10}),
            (False, {"label": "failed put", "color": "tab:red", "marker": "x", "s": 16, "linewidths": 1}),
        ):
            puts = [put for put in run.puts if put.succeeded == succeeded]
            panel.scatter([p.sent_at - run.started_at for p in puts], [p.ended_at - p.sent_at for p in puts], **style)
        panel.set_title(name, loc="left", fontsize=10)
        panel.set(yscale="log", ylim=(0.0003, 2 * TIMEOUT))
        panel.set_yticks([0.001, 0.01, 0.1, 1, TIMEOUT], ["1 ms", "10 ms", "100 ms", "1 s", f"{TIMEOUT:g} s"], size=8)
        panel.minorticks_off()
        panel.spines[["top", "right"]].set_visible(False)
    panels[-1].set_xlabel("Seconds since the start of the replacement")
    figure.supylabel("Write latency", fontsize=10)
    figure.legend(*panels[0].get_legend_handles_labels(), loc="outside upper right", ncols=3, frameon=False)
    figure.savefig(PLOT, dpi=110)
