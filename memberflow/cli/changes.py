"""memberflow changes"""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from memberflow.cli.app import INSPECT, app, examples, run
from memberflow.cli.options import Cluster, Json, ListOutput, read_duration

if TYPE_CHECKING:
    from memberflow.client.changes import Filter


@app.command(
    rich_help_panel=INSPECT,
    epilog=examples("memberflow changes prod --limit 5", "memberflow changes prod --outcome failed --since 7d"),
)
def changes(
    cluster: Cluster,
    limit: Annotated[int, typer.Option("--limit", metavar="N", min=1, help="How many, the latest first.")] = 20,
    operation: Annotated[
        Literal["join", "remove", "replace", "apply"] | None,
        typer.Option("--operation", metavar="OPERATION", help="Only join, remove, replace or apply."),
    ] = None,
    outcome: Annotated[
        list[str] | None,
        typer.Option("--outcome", metavar="OUTCOME", help="Only changes with this outcome, as listed (repeatable)."),
    ] = None,
    since: Annotated[
        timedelta | None,
        typer.Option(
            "--since",
            parser=read_duration,
            metavar="DURATION",
            help="Only changes that began within this time by this machine's clock, as in 7d.",
        ),
    ] = None,
    output: ListOutput = None,
    json: Json = False,
) -> None:
    """List the running and past changes of a cluster: outcome, duration, who asked, and why it failed."""
    from memberflow.client.changes import Filter

    run(_changes(cluster, Filter(limit, operation, tuple(outcome or ()), since)), json=json, output=output)


async def _changes(cluster: str, wanted: Filter) -> int:
    from dataclasses import asdict

    from memberflow.cli.session import connected
    from memberflow.cli.terminal import output_mode, print_stdout, print_structured, spinner
    from memberflow.client.changes import past_changes
    from memberflow.client.errors import DONE
    from memberflow.client.inspect import require_known_cluster

    client, settings = await connected()
    async with spinner(f"reading the changes of {cluster}"):
        found = await past_changes(client, cluster, wanted)
        if not found:
            await require_known_cluster(client, settings, cluster)
    shown = {"cluster": cluster, "changes": [asdict(change) for change in found]}
    if print_structured(shown, names=[change.workflow_id for change in found]):
        return DONE
    if not found:
        print_stdout(f"Temporal knows no such change of {cluster}.")
    for change in found:
        began = change.began[5:16].replace("T", " ")
        took = f" in {change.seconds:.0f} s" if change.seconds is not None else ""
        by = f", asked by {change.by}" if change.by else ""
        member = f"{change.member}: " if change.member else ""  # an apply has none
        print_stdout(f"{began}  {change.operation:7}  {member}{change.outcome}{took}{by}", 13)
        if change.reason:
            print_stdout(f"{'':13}{change.reason}", 13)
        if output_mode.format == "wide":
            print_stdout(f"{'':13}{change.workflow_id} {change.run_id}", 13)
    return DONE
