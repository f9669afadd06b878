"""The `memberflow exec` command."""

from __future__ import annotations

from typing import Annotated

import typer

from memberflow.cli.app import CHANGE, app, examples
from memberflow.cli.options import Cluster

_EXAMPLES = examples(
    "memberflow exec prod -- etcd --name etcd-4 --data-dir /var/lib/etcd \\\n"
    "    --initial-advertise-peer-urls https://10.0.0.14:2380",
    "memberflow exec prod -- etcd --config-file /etc/etcd/etcd.yaml",
)


@app.command("exec", rich_help_panel=CHANGE, epilog=_EXAMPLES)
def exec_etcd(
    cluster: Cluster,
    command: Annotated[
        list[str], typer.Argument(metavar="COMMAND", help="The etcd binary and its usual arguments, after `--`.")
    ],
) -> None:
    """
    Start etcd, joining the cluster first if the member has no data.

    Use it as a prefix of etcd's start command, at every boot. A member with data starts at once, without Temporal. A
    new member joins, and one that has lost its disk replaces its former self. In every other case, the command waits
    and logs why.

    It never founds a cluster by itself. For a cluster's first boot, create the file `bootstrap` in each member's WAL
    directory (by default DATA_DIR/member/wal).
    """
    from memberflow.exec.etcd_command import read_etcd_command
    from memberflow.exec.launch import exit_on_signals, lock_data_directory, prepare_first_start, read_disk, restart

    exit_on_signals()
    etcd = read_etcd_command(command)
    if read_disk(etcd).has_data:
        restart(etcd)
    prepare_first_start(etcd)
    claimant = lock_data_directory(etcd)

    import asyncio

    from memberflow.exec.loop import Boot

    asyncio.run(Boot(cluster, etcd, claimant).run())
