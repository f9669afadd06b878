"""The `memberflow worker` command."""

from __future__ import annotations

from typing import Annotated

import typer

from memberflow.cli.app import SET_UP, app, examples


@app.command(
    rich_help_panel=SET_UP,
    epilog=examples(
        "memberflow worker",
        "memberflow worker --serve memberflow-site-a",
        "memberflow worker --deployment memberflow --metrics 0.0.0.0:9464",
    ),
)
def worker(
    serve: Annotated[
        list[str] | None,
        typer.Option(
            "--serve",
            metavar="QUEUE",
            help="Activity task queue to poll (repeatable; default: only the workflow task queue).",
        ),
    ] = None,
    deployment: Annotated[
        str,
        typer.Option(
            "--deployment",
            metavar="NAME",
            help="Temporal worker deployment to join. The build ID is the memberflow version.",
        ),
    ] = "",
    metrics: Annotated[
        str,
        typer.Option(
            "--metrics",
            metavar="HOST:PORT",
            help="Serve /metrics, /healthz and /readyz here. :PORT listens on all addresses (default: disabled).",
        ),
    ] = "",
) -> None:
    """Run a worker, which executes the workflows and connects to etcd."""
    from worker import main as run_worker

    run_worker(serve or [], deployment, metrics)
