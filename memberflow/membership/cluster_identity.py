"""The check that a cluster name still refers to the same etcd cluster as in earlier changes."""

from __future__ import annotations

from memberflow.membership.checks import Check
from memberflow.membership.failures import Failure
from memberflow.membership.model import ClusterStatus
from memberflow.membership.verdicts import Refuse


def check_identity(status: ClusterStatus, previous_id: str) -> tuple[Check, ...]:
    """Refuse a cluster whose ID differs from `previous_id`, which is empty if there were no earlier changes."""
    if previous_id in ("", status.cluster_id):
        return ()
    message = f"the cluster reports the ID {status.cluster_id}, but had the ID {previous_id} in earlier changes"
    hint = f'if the cluster was rebuilt, set cluster_id = "{status.cluster_id}" for it in the clusters file'
    return (Check("cluster", Refuse(message, hint, Failure.WRONG_CLUSTER)),)
