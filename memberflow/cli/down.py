"""memberflow down"""

from __future__ import annotations

from memberflow.cli.app import SET_UP, app, examples
from memberflow.cli.options import Json, Output


@app.command(rich_help_panel=SET_UP, epilog=examples("memberflow down"))
def down(output: Output = None, json: Json = False) -> None:
    """
    Stop the Temporal and the worker of this machine. The data is kept.

    A change that runs waits, and goes on with the next command or `memberflow up`.
    """
    from memberflow.cli.terminal import output_mode, print_stderr, print_structured
    from memberflow.local.background import find
    from memberflow.settings import state_dir

    output_mode.format = "json" if json else output or ""
    running = find(state_dir())
    if running:
        running.stop()
    if not print_structured({"folder": str(state_dir()), "stopped": running is not None}):
        print_stderr("stopped, and the data is kept" if running else f"nothing runs in {state_dir()}")
