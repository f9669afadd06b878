"""memberflow up"""

from __future__ import annotations

from os.path import realpath
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from memberflow.cli.app import SET_UP, app, examples, run
from memberflow.cli.options import Json, Output
from memberflow.cli.terminal import print_stderr, print_structured

if TYPE_CHECKING:
    from memberflow.local.background import Background


@app.command(
    rich_help_panel=SET_UP, epilog=examples("memberflow up --clusters clusters.toml", "memberflow up --detach")
)
def up(
    clusters: Annotated[
        Path | None,
        typer.Option("--clusters", metavar="FILE", help="The clusters file (default: as for `memberflow worker`)."),
    ] = None,
    port: Annotated[
        int | None,
        typer.Option("--port", metavar="PORT", min=1, max=65535, help="Open Temporal to every user of this machine."),
    ] = None,
    ui_port: Annotated[
        int | None,
        typer.Option("--ui-port", metavar="PORT", min=1, max=65535, help="Port of Temporal's UI (default: 8233)."),
    ] = None,
    detach: Annotated[
        bool, typer.Option("--detach", "-d", help="Return when a worker runs. `memberflow down` stops it.")
    ] = False,
    output: Output = None,
    json: Json = False,
) -> None:
    """
    Run Temporal, with its UI, and a worker on this machine, for your own clusters.

    Where no Temporal is configured, every command does this by itself, and it ends when nothing needs it any more.
    Started by `up`, it runs until Ctrl-C or `memberflow down`. Its data outlives restarts.
    """
    from memberflow.cli.session import local_temporal
    from memberflow.client.errors import USAGE, CommandError
    from memberflow.local.background import start
    from memberflow.settings import clusters_file, is_temporal_configured, state_dir

    file = (clusters or clusters_file()).absolute()
    if not file.exists():
        raise CommandError(USAGE, f"there is no clusters file {file}", "`memberflow setup CLUSTER` writes one")
    local_temporal.background = start(state_dir(), file, port, ui_port)
    told = local_temporal.background.info | {"clusters_file": realpath(local_temporal.background.info["clusters_file"])}
    asked = {"clusters_file": realpath(file), "port": port, "ui_port": ui_port}
    different = [name for name, value in asked.items() if value not in (None, told[name])]
    if different:
        has = ", ".join(f"{name.replace('_', ' ')}: {told[name] or 'none'}" for name in different)
        text = f"it runs already with other options ({has})"
        raise CommandError(USAGE, text, "stop it with `memberflow down` first")
    if is_temporal_configured():
        print_stderr("Other commands use the Temporal that is configured, and not this one.")
    local_temporal.background.use()
    run(_up(local_temporal.background, detach=detach), json=json, output=output)


async def _up(background: Background, *, detach: bool) -> int:
    """Returns when a worker runs. In the foreground it returns when all has ended, and ends all on Ctrl-C."""
    import asyncio

    from memberflow.cli.session import with_worker
    from memberflow.client.errors import DONE

    try:
        await with_worker()
        background.keep()
        _tell(background)
        if detach:
            return DONE
        await asyncio.Event().wait()
    except asyncio.CancelledError:
        if detach:
            raise
        end = background.end()
        if end is None:
            asyncio.get_running_loop().remove_reader(background.connection)  # its end is no surprise any more
            await asyncio.to_thread(background.stop)
        elif end.code != DONE:
            raise
    print_stderr("stopped, and the data is kept")
    return DONE


def _tell(background: Background) -> None:
    from memberflow.cli.session import OPEN, describe_ui_address

    told = background.info
    if print_structured(told):
        return
    print_stderr(f"Temporal and a worker run for {told['clusters_file']}")
    print_stderr(describe_ui_address(background))
    if told["port"]:
        print_stderr(f"Port {told['port']} is open: every user of this machine can change these clusters.")
    elif not told["isolated"]:
        print_stderr(OPEN)
