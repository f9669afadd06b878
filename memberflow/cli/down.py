"""The `memberflow down` command."""

from __future__ import annotations

from memberflow.cli.app import SET_UP, app, examples
from memberflow.cli.options import Json, Output


@app.command(rich_help_panel=SET_UP, epilog=examples("memberflow down"))
def down(output: Output = None, json: Json = False) -> None:
    """
    Stop the local Temporal dev server and its worker.

    Their data is kept. Running changes pause, and resume with the next command or with `memberflow up`.
    """
    from memberflow.cli.terminal import output_mode, print_stderr, print_structured
    from memberflow.local.background import find
    from memberflow.settings import state_dir

    output_mode.format = "json" if json else output
    server = find(state_dir())
    if server:
        server.stop()
    if not print_structured({"directory": str(state_dir()), "stopped": server is not None}):
        print_stderr(
            "Stopped the dev server. Its data is kept." if server else f"No dev server is running in {state_dir()}."
        )
