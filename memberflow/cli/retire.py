"""The `memberflow retire` command."""

from __future__ import annotations

import math
from datetime import timedelta
from typing import TYPE_CHECKING, Annotated

import typer

from memberflow.cli.app import CHANGE, app, examples, run
from memberflow.cli.options import Cluster, Json, Output, RequestedBy, duration_option
from memberflow.cli.terminal import error_to_json, print_stdout, print_structured
from memberflow.client.errors import DONE, CommandError

if TYPE_CHECKING:
    from memberflow.payloads.requests import RemoveRequest


@app.command(
    rich_help_panel=CHANGE,
    epilog=examples(
        "memberflow retire prod etcd-i-0a1b2c", "memberflow retire prod etcd-i-0a1b2c --min-voters 5 --timeout 1h"
    ),
)
def retire(
    cluster: Cluster,
    name: Annotated[
        str, typer.Argument(metavar="NAME", help="Name of the machine's member (its ETCD_NAME), or its full ID.")
    ],
    min_voters: Annotated[
        int | None,
        typer.Option(
            "--min-voters",
            metavar="N",
            min=1,
            help="Raise the policy's min_voters for this request, such as to an autoscaling group's size.",
        ),
    ] = None,
    timeout: Annotated[
        timedelta | None, duration_option("--timeout", "Give up after this long. By default, wait indefinitely.")
    ] = None,
    requested_by: RequestedBy = "",
    output: Output = None,
    json: Json = False,
) -> None:
    """
    Remove the member of a machine that is going away, as soon as that is safe (experimental).

    A voter that has failed is removed at once, even if fewer than min_voters voters remain. Any other voter is removed
    once enough voters would remain, which usually means that its successor has been promoted.

    A name that is not in the cluster counts as removed. If it resembles a member's name or is a member's address, the
    command waits instead.

    Terminate the machine only after exit code 0, and run the command again once it is gone.

    Experimental: try it in staging first. Its options may change.
    """
    from memberflow.client.start import make_request
    from memberflow.payloads.requests import RemoveRequest

    request = make_request(
        RemoveRequest,
        cluster=cluster,
        member=name,
        retiring=True,
        ignore_missing=True,
        min_voters=min_voters,
        requested_by=requested_by,
    )
    run(_retire(request, math.inf if timeout is None else timeout.total_seconds()), json=json, output=output)


async def _retire(request: RemoveRequest, timeout: float) -> int:
    from memberflow.cli.gate import wait_at_gate
    from memberflow.client.retire import Retirement

    retirement = Retirement(request)
    result = {"cluster": request.cluster, "member": request.member}
    try:
        await wait_at_gate(retirement.attempt, timeout)
    except CommandError as error:
        error.message = f"{request.member} has not been retired: {error.message}"
        print_structured({**result, "retired": False, "removed": retirement.removed, **error_to_json(error)})
        raise
    if not print_structured({**result, "retired": True, "removed": retirement.removed}):
        state = "has been removed from" if retirement.removed else "is not a member of"
        print_stdout(f"{request.member} {state} {request.cluster}. Its machine may be terminated.")
    return DONE
