"""The `memberflow up` command."""

from __future__ import annotations

from os.path import realpath
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from memberflow.cli.app import SET_UP, app, examples, run
from memberflow.cli.options import Json, Output
from memberflow.cli.terminal import print_stderr, print_structured

if TYPE_CHECKING:
    from memberflow.local.background import SupervisorConnection


@app.command(
    rich_help_panel=SET_UP, epilog=examples("memberflow up --clusters clusters.toml", "memberflow up --detach")
)
def up(
    clusters: Annotated[
        Path | None,
        typer.Option(
            "--clusters",
            metavar="FILE",
            help="Path to the clusters file (default: the same as for `memberflow worker`).",
        ),
    ] = None,
    port: Annotated[
        int | None,
        typer.Option(
            "--port",
            metavar="PORT",
            min=1,
            max=65535,
            help="Expose Temporal on this port to every user of this machine.",
        ),
    ] = None,
    ui_port: Annotated[
        int | None,
        typer.Option("--ui-port", metavar="PORT", min=1, max=65535, help="Port for the Temporal UI (default: 8233)."),
    ] = None,
    detach: Annotated[
        bool, typer.Option("--detach", "-d", help="Run in the background until `memberflow down`.")
    ] = False,
    output: Output = None,
    json: Json = False,
) -> None:
    """
    Run a local Temporal dev server, its UI and a worker.

    If no Temporal is configured, other commands start these automatically, and they stop when idle. With `up`, they run
    until Ctrl-C or `memberflow down`. Their data survives restarts.
    """
    from memberflow.cli.session import local_temporal
    from memberflow.client.errors import USAGE, CommandError
    from memberflow.local.background import start
    from memberflow.settings import clusters_file, state_dir

    file = (clusters or clusters_file()).absolute()
    if not file.exists():
        raise CommandError(USAGE, f"clusters file {file} not found", "create it: `memberflow setup CLUSTER`")
    local_temporal.background = start(state_dir(), file, print_stderr, port, ui_port)
    info = local_temporal.background.info
    actual = dict(info) | {"clusters_file": realpath(info["clusters_file"])}
    requested = {"clusters_file": realpath(file), "port": port, "ui_port": ui_port}
    if conflicts := [name for name, value in requested.items() if value not in (None, actual[name])]:
        options = ", ".join(f"{name.replace('_', ' ')}: {actual[name] or 'none'}" for name in conflicts)
        message = f"the dev server is already running with different options ({options})"
        raise CommandError(USAGE, message, "stop it first: `memberflow down`")
    _warn_of_temporal_settings()
    local_temporal.background.export_address()
    run(_up(local_temporal.background, detach=detach), json=json, output=output)


def _warn_of_temporal_settings() -> None:
    """Warn if the user's Temporal settings keep other commands from using the dev server."""
    from memberflow.membership.reasons.errors import InvalidConfiguration
    from memberflow.settings import describe_missing_address, is_temporal_configured

    try:
        if is_temporal_configured():
            print_stderr("Warning: another Temporal is configured, so other commands will not use this dev server.")
            return
        problem = describe_missing_address()
    except InvalidConfiguration as error:
        problem = str(error)
    if problem:
        print_stderr(f"Warning: other commands will be refused instead of using this dev server: {problem}.")


async def _up(background: SupervisorConnection, *, detach: bool) -> int:
    """Wait for the worker to start. Unless `detach` is set, then block until the server exits or Ctrl-C stops it."""
    import asyncio

    from memberflow.cli.session import connect_with_worker
    from memberflow.client.errors import DONE

    try:
        await connect_with_worker()
        background.keep_running()
        _print_server_info(background)
        if detach:
            return DONE
        await asyncio.Event().wait()
    except asyncio.CancelledError:
        if detach:
            raise
        exit_error = background.exit_reason()
        if exit_error is None:
            asyncio.get_running_loop().remove_reader(background.connection)  # the exit is expected now
            await asyncio.to_thread(background.stop)
        elif exit_error.exit_code != DONE:
            raise
    print_stderr("Stopped the dev server. Its data is kept.")
    return DONE


def _print_server_info(background: SupervisorConnection) -> None:
    from memberflow.cli.session import NOT_ISOLATED_WARNING, describe_ui_address

    info = background.info
    if print_structured({key: info[key] for key in ("address", "ui", "clusters_file")}):
        return
    print_stderr(f"A local Temporal dev server and a worker are running for {info['clusters_file']}")
    print_stderr(describe_ui_address(background))
    if info["port"]:
        print_stderr(f"Warning: every user of this machine can change these clusters through port {info['port']}.")
    elif not info["isolated"]:
        print_stderr(NOT_ISOLATED_WARNING)
