"""Workflow IDs and workflow types."""

from __future__ import annotations

from typing import NamedTuple

from memberflow.membership.model.requested_change import Operation
from memberflow.membership.names import is_valid_name

# The workflow type for each operation.
WORKFLOW_TYPES: dict[str, str] = {"join": "JoinMember", "remove": "RemoveMember", "replace": "ReplaceMember"}

#: The operation that appears in the workflow ID of an apply.
APPLY = "apply"
#: The workflow type of an apply.
APPLY_TYPE = "ApplyMembers"

#: The memo key for the member env. Only the change's own workflow writes it.
MEMBER_ENV = "member_env"
#: The memo key with which an apply passes its `PinnedCluster` to each of its changes.
APPLY_CLUSTER = "apply_cluster"


def change_id(cluster: str, operation: Operation, member: str) -> str:
    """Return the workflow ID of a change. For a replacement, `member` is the new member."""
    return f"memberflow:{cluster}:{operation}:{member}"


def apply_id(cluster: str) -> str:
    """Return the workflow ID of a cluster's apply. There is one ID per cluster, so only one apply runs at a time."""
    return f"memberflow:{cluster}:{APPLY}"


def is_change_id(workflow_id: str) -> bool:
    """Return whether this is the workflow ID of a change or an apply, in any cluster."""
    cluster = workflow_id.removeprefix("memberflow:").partition(":")[0]
    return workflow_id == apply_id(cluster) or bool(operation_of(cluster, workflow_id))


class ChangeId(NamedTuple):
    """The parts of the workflow ID of a change or an apply."""

    cluster: str
    #: join, remove, replace or apply.
    operation: str
    #: For a replacement, the new member. Empty for an apply.
    member: str


def parse_change_id(workflow_id: str) -> ChangeId:
    """Split the workflow ID of a change or an apply into its parts."""
    _, cluster, operation, *member = workflow_id.split(":")
    return ChangeId(cluster, operation, "".join(member))


def describe_change(workflow_id: str) -> str:
    """
    Describe a change for use in a sentence: "the join of etcd-4", "the removal of etcd-3", "the replacement by etcd-4".

    A workflow ID that does not belong to a change is returned unchanged.
    """
    if workflow_id.count(":") < 2:
        return workflow_id
    _, operation, member = parse_change_id(workflow_id)
    noun = {"remove": "removal", "replace": "replacement"}.get(operation, operation)
    preposition = "by" if operation == "replace" else "of"  # the ID of a replacement names the new member
    return f"the {noun} {preposition} {member}" if member else f"the {noun}"


def change_id_prefix(cluster: str) -> str:
    """Return the prefix that the workflow IDs of all of a cluster's changes share."""
    return f"memberflow:{cluster}:"


def lock_id(cluster: str) -> str:
    """Return the workflow ID of the cluster lock."""
    return f"memberflow:{cluster}"


def is_lock_id(workflow_id: str) -> bool:
    """Return whether this is the workflow ID of a cluster lock."""
    parts = workflow_id.split(":")
    return len(parts) == 2 and parts[0] == "memberflow"


def operation_of(cluster: str, workflow_id: str) -> str:
    """Return the operation in a workflow ID, or "" if it is not a join, removal or replacement in this cluster."""
    match workflow_id.split(":"):
        case ["memberflow", named_cluster, operation, member]:
            if named_cluster == cluster and operation in WORKFLOW_TYPES and is_valid_name(member):
                return operation
    return ""
