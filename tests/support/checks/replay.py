"""Replays workflow histories against the current code."""

from __future__ import annotations

from temporalio.client import Client
from temporalio.worker import Replayer

from worker import WORKFLOWS, sandbox


def make_replayer(client: Client, *, strict: bool = False) -> Replayer:
    """
    Return a replayer for all workflows. `strict` is passed to `sandbox`.

    Like our workers, it has no deadlock detector, which fails any activation that a busy machine delays by two seconds.
    `debug_mode` is the replayer's only option for that. The only restriction that it lifts is on `breakpoint()`.
    """
    return Replayer(
        workflows=WORKFLOWS,
        data_converter=client.data_converter,
        workflow_runner=sandbox(strict=strict),
        debug_mode=True,
    )
