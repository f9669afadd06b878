"""memberflow remove"""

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
    Remove a member, after moving leadership away from it.

    The removal is refused if the cluster would be less safe than its policy allows. To remove the
    same member twice is a success, as long as Temporal remembers the first time. Scripts use --ignore-missing. A
    removed member never joins again with its old data directory.
    """
    from memberflow.cli.dry_run import plan_change
    from memberflow.cli.run_change import change
    from memberflow.client.start import make_request
    from memberflow.messages.requests import RemoveRequest

    request = make_request(
        RemoveRequest,
        cluster=cluster,
        member=member,
        ignore_missing=ignore_missing,
        force=force,
        requested_by=requested_by,
    )
    if dry_run:
        run(plan_change(request, verbose=verbose), json=json, output=output)
    command = change(request, no_wait=no_wait, timeout=timeout)
    run(command, json=json, output=output, attach=f"memberflow watch {cluster} {member}")
