"""memberflow env"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from memberflow.cli.app import INSPECT, app, examples, run
from memberflow.cli.options import Cluster, Json

if TYPE_CHECKING:
    from memberflow.membership.model import MemberEnv

_KUBEADM = """\
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
etcd:
  local:
    extraArgs:"""


@app.command(
    rich_help_panel=INSPECT,
    epilog=examples(
        "memberflow env prod etcd-4 --env-file /etc/etcd/join.env", "etcd $(memberflow env prod etcd-4 -o flags)"
    ),
)
def env(
    cluster: Cluster,
    name: Annotated[
        str,
        typer.Argument(metavar="NAME", help="The new member's name."),
    ],
    operation: Annotated[
        str | None, typer.Option("--operation", metavar="OPERATION", help="join or replace, if the name fits both.")
    ] = None,
    env_file: Annotated[
        Path | None,
        typer.Option("--env-file", metavar="FILE", help="Write them here instead, all of them or nothing."),
    ] = None,
    output: Annotated[
        Literal["json", "flags", "kubeadm"] | None,
        typer.Option("-o", "--output", metavar="json|flags|kubeadm", help="Format of the answer (kubeadm: v1beta4)."),
    ] = None,
    json: Json = False,
) -> None:
    """
    Print the ETCD_* values with which a new member must be started.

    Exit code 1 when there are none, or when the join was rolled back: a boot script never starts with dead values.
    """
    run(_env(cluster, name, operation, env_file), json=json, output=output)


async def _env(cluster: str, name: str, operation: str | None, file: Path | None) -> int:
    from memberflow.cli.member_env import check_writable
    from memberflow.cli.session import connected
    from memberflow.cli.terminal import output_mode, print_stderr, spinner
    from memberflow.client.change_status import read_change_status, read_member_env
    from memberflow.client.changes import find_change
    from memberflow.client.errors import DONE, FAILED, CommandError
    from memberflow.client.start import verify_workflow_identity
    from memberflow.messages.ids import describe_change

    if file:
        check_writable(file)
    client, settings = await connected()
    async with spinner(f"looking for the change of {name}"):
        run = await find_change(client, cluster, name, operation, operations=("join", "replace"))
        verify_workflow_identity(run, settings)
        seen = await read_change_status(client, client.get_workflow_handle(run.workflow_id))
        member_env = await read_member_env(client, seen)
    if seen.end and seen.end.outcome == "refused":
        message = f"{describe_change(run.workflow_id)} was refused, so there are no values: {seen.end.why}"
        raise CommandError(FAILED, message, f"`memberflow status {cluster}` shows the members")
    if seen.member_env_invalid_reason:
        hint = "run the join or replace again for new values"
        raise CommandError(
            FAILED,
            f"{describe_change(run.workflow_id)} {seen.member_env_invalid_reason}: its values must not be used",
            hint,
        )
    if member_env is None and seen.end:
        message = f"{name} votes in {cluster}, but could not be verified, so there are no values for it"
        hint = "start the member with its own data directory and run the join again. If its data is lost, replace it"
        raise CommandError(FAILED, message, hint)
    if member_env is None:
        message = f"there are no values yet: {name} is not added to {cluster}"
        raise CommandError(FAILED, message, f"`memberflow watch {cluster} {name}` shows why")
    more = seen.view.flags if seen.view else ()
    if file:
        from memberflow.local.files import write_atomically

        write_atomically(file, _as_text(member_env, more).encode(), 0o644)
    else:
        print(_as_text(member_env, more), end="")
    if more and output_mode.format != "flags":
        print_stderr(f"It also needs {' '.join(more)}")
    return DONE


def _as_text(member_env: MemberEnv, more: tuple[str, ...]) -> str:
    """The values in the format that the caller asked for. `more`: flags that the new member needs beside them."""
    import json

    from memberflow.cli.member_env import as_text
    from memberflow.cli.terminal import output_mode

    values = member_env.env()
    flags = {key.removeprefix("ETCD_").lower().replace("_", "-"): value for key, value in values.items()}
    if output_mode.format == "json":
        return f"{json.dumps(values)}\n"
    if output_mode.format == "flags":
        return " ".join((*(f"--{flag}={value}" for flag, value in flags.items()), *more)) + "\n"
    if output_mode.format == "kubeadm":
        rows = (f'    - name: {flag}\n      value: "{value}"' for flag, value in flags.items())
        return "\n".join((_KUBEADM, *rows, ""))
    return as_text(member_env)
