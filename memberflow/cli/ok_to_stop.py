"""The `memberflow ok-to-stop` command."""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING, Annotated

import typer

from memberflow.cli.app import INSPECT, app, examples, run
from memberflow.cli.options import (
    DEFAULT_MIN_UPTIME,
    AssumeConnected,
    Cluster,
    Json,
    MinUptime,
    Output,
    duration_option,
)
from memberflow.cli.terminal import (
    error_to_json,
    print_hint,
    print_stderr,
    print_stdout,
    print_structured,
    reason_to_json,
)
from memberflow.client.errors import DONE, REFUSED, USAGE, CommandError
from memberflow.membership.reasons.lists import join_words

if TYPE_CHECKING:
    from temporalio.client import Client

    from memberflow.membership.reasons.reason import Reason
    from memberflow.membership.rules.stop import StopRequest
    from memberflow.settings import Settings


@app.command(
    rich_help_panel=INSPECT,
    epilog=examples(
        "memberflow ok-to-stop prod etcd-2 && systemctl stop etcd",
        "memberflow ok-to-stop prod etcd-2 etcd-5 --timeout 10m",
    ),
)
def ok_to_stop(
    cluster: Cluster,
    members: Annotated[list[str], typer.Argument(metavar="MEMBER...", help="Names or IDs of the members to stop.")],
    timeout: Annotated[
        timedelta | None, duration_option("--timeout", "Keep checking for this long, unless waiting cannot help.")
    ] = None,
    min_uptime: MinUptime = DEFAULT_MIN_UPTIME,
    assume_connected: AssumeConnected = False,
    assume_flag_removed: Annotated[
        bool,
        typer.Option(
            "--assume-flag-removed",
            help="Confirm that --force-new-cluster has been removed from the start command of a member that still "
            "runs with it.",
        ),
    ] = False,
    output: Output = None,
    json: Json = False,
) -> None:
    """
    Check whether the cluster keeps its quorum with these members stopped.

    Exits with code 0 if they may be stopped, and with code 5 if the quorum would be at risk or a membership change is
    open. Any other code means that the check could not be made.

    The result is advice, not a reservation: two callers can both get a yes, so run one rollout at a time.
    """
    from memberflow.membership.rules.stop import StopRequest

    request = StopRequest(cluster, tuple(members), min_uptime, assume_connected, assume_flag_removed)
    run(_ok_to_stop(request, timeout.total_seconds() if timeout else 0.0), json=json, output=output)


async def _ok_to_stop(request: StopRequest, timeout: float) -> int:
    result = {"cluster": request.cluster, "members": list(request.members)}
    try:
        warnings = await _wait_until_ok(request, timeout)
    except CommandError as error:
        print_structured({**result, "ok": False, **error_to_json(error)})
        raise
    if not print_structured({**result, "ok": True, "warnings": [reason_to_json(w) for w in warnings]}):
        print_stdout(f"OK to stop {join_words(request.members)}: {request.cluster} keeps its quorum.")
        for warning in warnings:
            print_stderr(f"Warning: {warning.message}.")
            print_hint(warning.hint)
    return DONE


async def _wait_until_ok(request: StopRequest, timeout: float) -> list[Reason]:
    """
    Wait until the members may be stopped, and return every warning about the cluster: it may concern their restart.

    Raises CommandError if waiting cannot help, or after `timeout` seconds.
    """
    from memberflow.cli.gate import wait_at_gate
    from memberflow.client.ok_to_stop import evaluate_ok_to_stop
    from memberflow.membership.model.verdicts import Refuse, Wait
    from memberflow.membership.reasons.failures import Failure
    from memberflow.membership.rules.stop import uptime_warnings

    warnings: list[Reason] = []

    async def check(client: Client, settings: Settings) -> CommandError | None:
        verdict, inspection = await evaluate_ok_to_stop(client, settings, request)
        if not isinstance(verdict, Wait | Refuse):
            warnings.extend((*inspection.warnings, *uptime_warnings(inspection.status, request)))
            return None
        if verdict.code in (Failure.MEMBER_NOT_FOUND, Failure.AMBIGUOUS_MEMBER):
            raise CommandError(USAGE, str(verdict), verdict.hint, verdict.code)
        hint = verdict.hint or f"check the cluster: `memberflow status {request.cluster}`"
        error = CommandError(REFUSED, f"not OK to stop {join_words(request.members)}: {verdict}", hint, verdict.code)
        if isinstance(verdict, Refuse):
            raise error
        return error

    await wait_at_gate(check, timeout)
    return warnings
