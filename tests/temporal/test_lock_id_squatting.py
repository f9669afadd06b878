"""A stranger who takes the ID of a cluster's turns is noticed: its changes would wait for ever."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import replace
from uuid import uuid4

import pytest

from memberflow.client.changes import read_lock
from memberflow.client.errors import CommandError
from memberflow.client.start import verify_lock_identity
from memberflow.messages.ids import lock_id
from memberflow.settings import read_settings


@pytest.mark.parametrize(
    ("kind", "queue", "is_ours"),
    [("Squatter", "own", False), ("ClusterLock", "strangers", False), ("ClusterLock", "own", True)],
)
async def test_the_workflow_at_the_id_of_the_turns(temporal, kind, queue, is_ours):
    """Its type and its queue must be ours; a stranger can start anything under any ID."""
    cluster = f"c-{uuid4()}"
    settings = replace(read_settings(), task_queue="own")
    await verify_lock_identity(temporal, settings, cluster)
    squatter = await temporal.start_workflow(kind, id=lock_id(cluster), task_queue=queue)
    refused = pytest.raises(
        CommandError, match=f"is a {kind} on the task queue '{queue}', and not a ClusterLock on 'own'"
    )
    with nullcontext() if is_ours else refused:
        await verify_lock_identity(temporal, settings, cluster)
    assert not (await read_lock(temporal, cluster)).holder
    await squatter.terminate()
    await verify_lock_identity(temporal, settings, cluster)
