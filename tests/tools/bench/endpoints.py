"""Measures how much a terminated machine in `endpoints` delays a replacement."""

from __future__ import annotations

import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager
from statistics import median

from support.harness.core import Harness
from tools.bench.replacements import prepare_replacement, replace_with_memberflow
from tools.bench.tables import print_table, summarize

MAX_RATIO = 1.25


def compare_endpoints(harness: Harness, runs: int) -> float:
    """Print the duration of a replacement without and with an outdated endpoint. Return the ratio of the medians."""
    with outdated_endpoint() as url:
        current, outdated = zip(*((measure(harness), measure(harness, url)) for _ in range(runs)), strict=True)
    ratio = median(outdated) / median(current)
    print_table(
        f"An outdated endpoint ({runs} runs)",
        ("`endpoints` lists", "duration", "ratio"),
        [
            ("the three members", summarize(current, "{:.1f}"), "-"),
            ("the three members and a terminated machine", summarize(outdated, "{:.1f}"), f"{ratio:.2f}"),
        ],
    )
    return ratio


def measure(harness: Harness, *extra_endpoints: str) -> float:
    with prepare_replacement(harness, *extra_endpoints) as replacement:
        started_at = time.monotonic()
        replace_with_memberflow(replacement, interpreter=False)  # the CLI's startup would dilute the ratio
        return time.monotonic() - started_at


@contextmanager
def outdated_endpoint() -> Iterator[str]:
    """Yield a URL that drops packets. Linux drops the SYNs for a listener whose queue is full."""
    with socket.create_server(("127.0.0.1", 0), backlog=0) as listener:
        host, port = listener.getsockname()
        with socket.create_connection((host, port)):
            yield f"http://{host}:{port}"
