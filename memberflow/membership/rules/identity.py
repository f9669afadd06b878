"""Which etcd cluster a name in the clusters file means."""

from __future__ import annotations

from collections.abc import Iterable

from memberflow.membership.reasons.lists import join_words

#: etcd derives the ID from the founding members' peer URLs and the token, and a disk clone keeps it.
SHARED_ID_HINT = (
    "if they are one etcd cluster, list it under only one name. If they are not (one is a disk clone, or both were "
    "founded with the same peer URLs and token), give each entry its own `task_queue`, and start a worker for it with "
    "`memberflow worker --serve QUEUE`"
)


def describe_shared_id(clusters: Iterable[str], cluster_id: str) -> str:
    """Describe several names with one task queue that lead to one cluster ID. `SHARED_ID_HINT` gives the ways out."""
    return f"clusters {join_words(clusters)} have the same cluster ID ({cluster_id})"
