"""Connect a command to Temporal, starting the local Temporal dev server if no other server is configured."""

from __future__ import annotations

from dataclasses import dataclass
from os.path import realpath
from socket import gethostname
from typing import TYPE_CHECKING
from urllib.parse import quote

from memberflow.cli.terminal import output_mode, print_stderr, spinner
from memberflow.client.errors import USAGE, CommandError

if TYPE_CHECKING:
    from temporalio.client import Client

    from memberflow.client.runs import Run
    from memberflow.local.background import SupervisorConnection
    from memberflow.settings import Settings

NOT_ISOLATED_WARNING = (
    "Warning: network namespaces are unavailable, so every user of this machine can reach the dev server."
)


@dataclass
class LocalTemporal:
    """The local Temporal dev server and its worker, which commands use if no other Temporal is configured."""

    #: None if another Temporal is configured.
    background: SupervisorConnection | None = None
    #: Whether this command started the server.
    just_started: bool = False

    def ensure_running(self) -> None:
        """
        Start the server and worker if necessary, and point this command at them.

        Raises CommandError if they fail to start, or are running with a different clusters file or task queue.
        """
        from memberflow.local.background import check_state_directory, find, start
        from memberflow.settings import (
            clusters_file,
            describe_missing_address,
            is_temporal_configured,
            state_dir,
            task_queue,
        )

        if is_temporal_configured():
            return
        if describe_missing_address():
            return  # connecting reports it
        file = clusters_file().absolute()
        server = find(state_dir())
        if server:
            check_state_directory(server.directory)
        else:
            if not file.exists():
                return  # connecting reports the missing configuration
            server = start(state_dir(), file, print_stderr)
            self.just_started = True
            print_stderr("Starting a local Temporal dev server and a worker. They stop when idle.")
            if not server.info["isolated"]:
                print_stderr(NOT_ISOLATED_WARNING)
        if file.exists() and realpath(server.info["clusters_file"]) != realpath(file):
            message = f"the local worker uses the clusters file {server.info['clusters_file']}, not {file}"
            raise CommandError(USAGE, message, "stop it with `memberflow down`, or set MEMBERFLOW_CLUSTERS to its file")
        if server.info["task_queue"] != task_queue():
            message = f"the local worker polls the task queue {server.info['task_queue']!r}, not {task_queue()!r}"
            raise CommandError(USAGE, message, "stop it with `memberflow down`, or unset MEMBERFLOW_TASK_QUEUE")
        server.export_address()
        self.background = server


local_temporal = LocalTemporal()


def describe_ui_address(background: SupervisorConnection, page: str = "") -> str:
    """Return the URL of a page in the local Temporal UI, and how to open it from another machine."""
    url = background.info["ui"]
    port = url.rpartition(":")[2]
    tunnel = f"`ssh -L {port}:localhost:{port} {gethostname()}`"
    return (
        f"Temporal UI (private to your user): {url}{page}\nTo open it from another machine, first run {tunnel} there."
    )


def workflow_page(workflow_id: str, run_id: str) -> str:
    """Return the path of a run's page in the local Temporal UI."""
    return f"/namespaces/default/workflows/{quote(workflow_id, safe=':')}/{run_id}/history"


def print_workflow_link(run: Run) -> None:
    """
    Print the link to a change in the Temporal UI, whose address is known only for the local dev server.

    The host name grants access to that UI, so it is left out with --json, whose output ends up in logs and bug reports.
    """
    if local_temporal.background and not output_mode.is_json:
        print_stderr(f"Temporal UI: {local_temporal.background.info['ui']}{workflow_page(run.workflow_id, run.run_id)}")


async def connect_to_temporal() -> tuple[Client, Settings]:
    """Return a Temporal client and its settings. With the local dev server, also wait for its worker."""
    from memberflow.client.connect import connect
    from memberflow.settings import read_settings

    settings = read_settings()
    server = "the local Temporal dev server" if settings.is_local_temporal else f"Temporal at {settings.address}"
    async with spinner(f"Connecting to {server}"):
        client = await connect(settings)
    if settings.is_local_temporal:  # the server and worker may have been started just now
        await _wait_for_worker(client, settings)
    if local_temporal.just_started:
        await _report_resumed_changes(client)
    return client, settings


async def _report_resumed_changes(client: Client) -> None:
    """Name the changes that were open when the dev server stopped. They resume now, whatever this command does."""
    from memberflow.client.changes import list_visible_open_changes
    from memberflow.payloads.ids import describe_change, parse_change_id

    for run in await list_visible_open_changes(client):
        cluster, _, member = parse_change_id(run.workflow_id)
        requested_at = run.began.astimezone().strftime("%Y-%m-%d %H:%M")
        cancel_command = f"memberflow cancel {cluster} {member}".rstrip()
        print_stderr(
            f"Resuming {describe_change(run.workflow_id)} in {cluster}, requested on {requested_at}. "
            f"To stop it, run `{cancel_command}`."
        )


async def connect_with_worker(hint: str = "") -> tuple[Client, Settings]:
    """
    Connect like `connect_to_temporal`, and require a worker.

    Raises CommandError with UNAVAILABLE if no worker is polling. `hint` is appended to that error's hint.
    """
    client, settings = await connect_to_temporal()
    if not settings.is_local_temporal:
        await _wait_for_worker(client, settings, hint)
    return client, settings


async def _wait_for_worker(client: Client, settings: Settings, hint: str = "") -> None:
    from memberflow.client.connect import require_worker

    async with spinner("Waiting for a worker"):
        note = await require_worker(client, settings, hint)
    if note:
        print_stderr(f"Note: {note}")
