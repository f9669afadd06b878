"""The `memberflow exec` command."""

from __future__ import annotations

from typing import Annotated

import typer

from memberflow.cli.app import CHANGE, app, examples
from memberflow.cli.options import Cluster

_EXAMPLES = examples(
    "memberflow exec prod -- etcd --name etcd-4 --data-dir /var/lib/etcd \\\n"
    "    --initial-advertise-peer-urls https://10.0.0.14:2380",
    "memberflow exec prod --cluster-id cdf818194e3a8c32 -- \\\n    etcd --config-file /etc/etcd/etcd.yaml",
)


@app.command("exec", rich_help_panel=CHANGE, epilog=_EXAMPLES)
def exec_etcd(
    cluster: Cluster,
    command: Annotated[
        list[str], typer.Argument(metavar="COMMAND", help="The etcd binary and its usual arguments, after `--`.")
    ],
    cluster_id: Annotated[
        str | None,
        typer.Option(
            "--cluster-id",
            metavar="ID",
            help="Expected cluster ID, in hex. Refuse to start with another cluster's data.",
        ),
    ] = None,
) -> None:
    """
    Start etcd, joining the cluster first if the member has no data (experimental).

    Put it in front of etcd's start command, so that it runs at every boot. A member that has data starts even without
    Temporal. A new member joins, and a member that has lost its disk is removed and added again. With
    replace_dead_after in the policy, a new member replaces a dead voter. In every other case, the command waits and
    logs why.

    It never bootstraps a cluster by itself. For a cluster's first boot, create the file `bootstrap` in each member's
    WAL directory (by default DATA_DIR/member/wal).

    Experimental: try it in staging first. Its options may change.
    """
    from memberflow.exec import launch
    from memberflow.exec.etcd_command import read_etcd_command

    launch.exit_on_signals()
    etcd = read_etcd_command(command)
    expected_id = launch.parse_cluster_id(cluster_id)
    launch.check_cluster_id(etcd, expected_id)
    is_rejoining = False
    if launch.read_disk(etcd).has_data:
        from memberflow.exec.rejoin import may_rejoin

        is_rejoining = may_rejoin(etcd)  # only with the data of a learner that was rolled back
        if not is_rejoining:
            launch.restart(etcd, expected_id)  # does not return
    launch.prepare_first_start(etcd)
    claimant = launch.lock_data_directory(etcd)
    if is_rejoining:
        launch.rename_leftovers(etcd)
        launch.prepare_first_start(etcd)  # the WAL directory has just been moved aside

    import asyncio

    from memberflow.exec.loop import boot

    asyncio.run(boot(cluster, etcd, claimant, expected_id))
