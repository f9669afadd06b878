"""Points a cluster's name at a different cluster, as a changed DNS record or an edited clusters file would."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from memberflow.local.etcd_cluster import LocalMember, bootstrap
from support.harness.core import Cluster, Harness
from support.harness.relay import Fault


@contextmanager
def another_cluster(harness: Harness) -> Iterator[LocalMember]:
    """Run an unrelated single-member cluster, and yield its member."""
    member = LocalMember("elsewhere", harness.binary, harness.directory / "elsewhere")
    bootstrap([member], "elsewhere")
    try:
        yield member
    finally:
        member.kill()


def redirect_endpoints(cluster: Cluster, other: LocalMember) -> None:
    """Point the cluster's name at `other`, and fail all status checks of the original cluster."""
    cluster.inject(Fault("Status", "refuse", times=None), Fault("MemberList", "refuse", times=None))
    cluster.endpoints_override = [other.client_url]
    cluster.harness.write_clusters_file()


def restore_endpoints(cluster: Cluster) -> None:
    cluster.clear_faults()
    cluster.endpoints_override = []
    cluster.harness.write_clusters_file()


def reports_wrong_cluster(harness: Harness, workflow_id: str) -> bool:
    """Return whether a pending activity of the change has received a response from the wrong cluster."""
    details = harness.heartbeat(workflow_id) + str(
        [a.get("lastFailure") for a in harness.executions.pending(workflow_id)]
    )
    return "WrongCluster" in details
