"""Connects a command to Temporal, and says so when that takes a moment."""

from __future__ import annotations

from dataclasses import dataclass
from os.path import realpath
from socket import gethostname
from typing import TYPE_CHECKING

from memberflow.cli.terminal import print_stderr, spinner
from memberflow.client.errors import USAGE, CommandError

if TYPE_CHECKING:
    from temporalio.client import Client

    from memberflow.local.background import Background
    from memberflow.settings import Settings


@dataclass
class LocalTemporal:
    """The Temporal and the worker that this machine has where no other Temporal is configured."""

    #: None where one is configured.
    background: Background | None = None
    #: Whether this command has started them.
    is_new: bool = False

    def begin(self) -> None:
        """Lets this command use them, and starts them where they do not run. Raises CommandError."""
        from memberflow.local.background import check_folder, find, start
        from memberflow.settings import clusters_file, is_temporal_configured, state_dir, task_queue

        if is_temporal_configured():
            return
        file, found = clusters_file().absolute(), find(state_dir())
        if found:
            check_folder(found.folder)
        else:
            if not file.exists():
                return  # the connection says what is missing
            found, self.is_new = start(state_dir(), file), True
            print_stderr("Temporal and a worker start in the background, and end when unused.")
            if not found.info["isolated"]:
                print_stderr(OPEN)
        if file.exists() and realpath(found.info["clusters_file"]) != realpath(file):
            text = f"the worker on this machine has the clusters file {found.info['clusters_file']}, not {file}"
            raise CommandError(USAGE, text, "stop it with `memberflow down`, or name that file in MEMBERFLOW_CLUSTERS")
        if found.info["task_queue"] != task_queue():
            text = f"the worker on this machine polls the task queue {found.info['task_queue']!r}, not {task_queue()!r}"
            raise CommandError(USAGE, text, "stop it with `memberflow down`, or unset MEMBERFLOW_TASK_QUEUE")
        found.use()
        self.background = found


local_temporal = LocalTemporal()
#: The note where the system can't isolate Temporal.
OPEN = "Every user of this machine can reach that Temporal (no network namespaces)."


def describe_ui_address(background: Background, page: str = "") -> str:
    """The address of a page in Temporal's UI, and the way there from a machine that has a browser."""
    ui = background.info["ui"]
    port = ui.rpartition(":")[2]
    tunnel = f"`ssh -L {port}:localhost:{port} {gethostname()}`"
    return f"Temporal's UI, for you alone: {ui}{page}\nTo open it on another machine, run {tunnel} there first."


async def connected() -> tuple[Client, Settings]:
    """A client of Temporal, and its settings. Where Temporal is this machine's own, its worker answers as well."""
    from memberflow.client.connect import connect
    from memberflow.settings import read_settings

    settings = read_settings()
    async with spinner(f"connecting to Temporal at {settings.address}"):
        client = await connect(settings)
    if settings.is_local_temporal:  # both may just have started, for this command
        await _find_worker(client, settings)
    if local_temporal.is_new:
        await _tell_what_goes_on(client)
    return client, settings


async def _tell_what_goes_on(client: Client) -> None:
    """Names the changes that rested while nothing ran on this machine. Now they go on, whatever this command does."""
    from memberflow.client.changes import list_open
    from memberflow.messages.ids import describe_change, parse_change_id

    for run in await list_open(client):
        cluster, _, member = parse_change_id(run.workflow_id)
        asked = run.began.astimezone().strftime("%Y-%m-%d %H:%M")
        stop = " ".join(filter(None, ("memberflow cancel", cluster, member)))
        print_stderr(
            f"{describe_change(run.workflow_id)} in {cluster}, asked for on {asked}, goes on now. `{stop}` stops it."
        )


async def with_worker(hint: str = "") -> tuple[Client, Settings]:
    """As `connected`, but raises CommandError with UNAVAILABLE when no worker polls. `hint` is added to its advice."""
    client, settings = await connected()
    if not settings.is_local_temporal:
        await _find_worker(client, settings, hint)
    return client, settings


async def _find_worker(client: Client, settings: Settings, hint: str = "") -> None:
    from memberflow.client.connect import require_worker

    async with spinner("waiting for a worker"):
        note = await require_worker(client, settings, hint)
    if note:
        print_stderr(f"note: {note}")
