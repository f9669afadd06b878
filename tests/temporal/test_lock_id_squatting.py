"""A foreign workflow under the cluster lock's ID is detected. It would block the cluster's changes forever."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import replace
from uuid import uuid4

import pytest

from memberflow.client.changes import read_lock
from memberflow.client.errors import CommandError
from memberflow.client.start import verify_lock_identity
from memberflow.payloads.ids import lock_id
from memberflow.settings import read_settings


@pytest.mark.parametrize(
    ("workflow_type", "queue", "is_ours"),
    [("Squatter", "own", False), ("ClusterLock", "foreign", False), ("ClusterLock", "own", True)],
)
async def test_workflow_at_the_lock_id_must_have_the_expected_type_and_queue(temporal, workflow_type, queue, is_ours):
    """Any client can start any workflow under any ID."""
    cluster = f"c-{uuid4()}"
    settings = replace(read_settings(), task_queue="own")
    await verify_lock_identity(temporal, settings, cluster)
    squatter = await temporal.start_workflow(workflow_type, id=lock_id(cluster), task_queue=queue)
    refused = pytest.raises(
        CommandError, match=f"has type {workflow_type} on task queue '{queue}', but ClusterLock on 'own' was expected"
    )
    with nullcontext() if is_ours else refused:
        await verify_lock_identity(temporal, settings, cluster)
    assert not (await read_lock(temporal, cluster)).holder
    await squatter.terminate()
    await verify_lock_identity(temporal, settings, cluster)
