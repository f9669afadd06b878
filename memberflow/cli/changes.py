"""The `memberflow changes` command."""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from memberflow.cli.app import INSPECT, app, examples, run
from memberflow.cli.options import Cluster, Json, ListOutput, duration_option

if TYPE_CHECKING:
    from memberflow.client.changes import ChangeFilter, PastChange


@app.command(
    rich_help_panel=INSPECT,
    epilog=examples("memberflow changes prod --limit 5", "memberflow changes prod --outcome failed --since 7d"),
)
def changes(
    cluster: Cluster,
    limit: Annotated[int, typer.Option("--limit", metavar="N", min=1, help="Maximum number of changes to list.")] = 20,
    operation: Annotated[
        Literal["join", "remove", "replace", "apply"] | None,
        typer.Option("--operation", metavar="OPERATION", help="Filter by operation: join, remove, replace or apply."),
    ] = None,
    outcome: Annotated[
        list[str] | None,
        typer.Option("--outcome", metavar="OUTCOME", help="Filter by outcome (repeatable)."),
    ] = None,
    since: Annotated[
        timedelta | None, duration_option("--since", "List only changes started within this period, such as 7d.")
    ] = None,
    output: ListOutput = None,
    json: Json = False,
) -> None:
    """List a cluster's running and past changes, newest first."""
    from memberflow.client.changes import ChangeFilter

    run(_changes(cluster, ChangeFilter(limit, operation, tuple(outcome or ()), since)), json=json, output=output)


async def _changes(cluster: str, change_filter: ChangeFilter) -> int:
    from dataclasses import asdict

    from memberflow.cli.session import connect_to_temporal
    from memberflow.cli.terminal import print_stdout, print_structured, spinner
    from memberflow.client.changes import past_changes
    from memberflow.client.errors import DONE
    from memberflow.client.inspect import require_known_cluster

    client, settings = await connect_to_temporal()
    async with spinner(f"Listing the changes of {cluster}"):
        matches = await past_changes(client, cluster, change_filter)
        if not matches:
            await require_known_cluster(client, settings, cluster)
    result = {"cluster": cluster, "changes": [asdict(change) for change in matches]}
    if not print_structured(result, names=[change.workflow_id for change in matches]):
        if matches:
            _print_table(matches)
        else:
            print_stdout(f"No matching changes found for {cluster}.")
    return DONE


def _print_table(matches: list[PastChange]) -> None:
    """Print one row per change, with the reason for a failure indented below it."""
    from memberflow.cli.terminal import format_table, output_mode, print_stdout

    columns = ["STARTED", "CHANGE", "OUTCOME", "DURATION", "REQUESTED BY"]
    is_wide = output_mode.format == "wide"
    if is_wide:
        columns += ["WORKFLOW ID", "RUN ID"]
    rows = [_change_row(change, is_wide=is_wide) for change in matches]
    header, *lines = format_table(columns, rows)
    print(header)
    for change, line in zip(matches, lines, strict=True):
        print(line)
        if change.reason:
            print_stdout(f"{'':13}{change.reason}", 13)


def _change_row(change: PastChange, *, is_wide: bool) -> list[str]:
    from memberflow.cli.terminal import format_seconds

    started = change.started_at[5:16].replace("T", " ")  # the MM-DD HH:MM of an ISO 8601 timestamp
    duration = "-" if change.seconds is None else format_seconds(change.seconds)
    row = [started, _describe_request(change), change.outcome, duration, change.requested_by or "-"]
    return [*row, change.workflow_id, change.run_id] if is_wide else row


def _describe_request(change: PastChange) -> str:
    if change.operation == "replace":
        return f"replace {change.old_member or 'a member'} with {change.member}"
    return f"{change.operation} {change.old_member or change.member}".rstrip()  # an apply has no member
