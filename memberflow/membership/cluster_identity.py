"""Earlier changes of a cluster, and the checks that follow from them."""

from __future__ import annotations

from memberflow.membership.checks import Check
from memberflow.membership.failures import Failure
from memberflow.membership.model import ClusterStatus
from memberflow.membership.verdicts import Refuse


def check_identity(status: ClusterStatus, known: str) -> tuple[Check, ...]:
    """Refuses another cluster than in earlier changes. `known`: its ID then, empty where there were none."""
    if known in ("", status.cluster_id):
        return ()
    evidence = f"the cluster had the ID {known} in earlier changes, and now answers as {status.cluster_id}"
    hint = f'if it was rebuilt, write cluster_id = "{status.cluster_id}" in its table of the clusters file'
    return (Check("cluster", Refuse(evidence, hint, Failure.WRONG_CLUSTER)),)
