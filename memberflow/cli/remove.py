"""The `memberflow remove` command."""

from __future__ import annotations

from memberflow.cli.app import CHANGE, app, examples, run
from memberflow.cli.options import (
    ChangeOutput,
    Cluster,
    DryRun,
    Force,
    IgnoreMissing,
    Json,
    MemberToRemove,
    NoWait,
    RequestedBy,
    Timeout,
    Verbose,
)


@app.command(
    rich_help_panel=CHANGE,
    epilog=examples("memberflow remove prod etcd-3", "memberflow remove prod 8e9e05c52164694d --force"),
)
def remove(
    cluster: Cluster,
    member: MemberToRemove,
    ignore_missing: IgnoreMissing = False,
    force: Force = False,
    dry_run: DryRun = False,
    verbose: Verbose = False,
    no_wait: NoWait = False,
    timeout: Timeout = None,
    requested_by: RequestedBy = "",
    output: ChangeOutput = None,
    json: Json = False,
) -> None:
    """
    Remove a member, transferring leadership first if it is the leader.

    The removal is refused if it would violate the cluster's policy. A removed member cannot rejoin with its old data
    directory.

    In scripts, use --ignore-missing. Without it, repeating a completed removal succeeds only for as long as Temporal
    retains that removal's history.

    A day after a removal, its name means whichever member has that name now. If the command may run again later than
    that, give the member's ID.
    """
    from memberflow.cli.dry_run import dry_run_change
    from memberflow.cli.run_change import run_change
    from memberflow.client.start import make_request
    from memberflow.payloads.requests import RemoveRequest

    request = make_request(
        RemoveRequest,
        cluster=cluster,
        member=member,
        ignore_missing=ignore_missing,
        force=force,
        requested_by=requested_by,
    )
    if dry_run:
        run(dry_run_change(request, verbose=verbose), json=json, output=output)
    command = run_change(request, no_wait=no_wait, timeout=timeout)
    run(command, json=json, output=output, attach=f"memberflow watch {cluster} {member}")
