"""Runs activities as if a change had scheduled them, without a Temporal server."""

from __future__ import annotations

from dataclasses import replace

from temporalio.testing import ActivityEnvironment

from memberflow.payloads.ids import WORKFLOW_TYPES, change_id
from memberflow.payloads.requests import Operation

RUN_ID = "a-run"


def activity_environment(
    activity: str, operation: Operation = "join", cluster: str = "prod", member: str = "etcd-4"
) -> ActivityEnvironment:
    """Return an environment in which the named activity appears to run for the given change."""
    environment = ActivityEnvironment()
    environment.info = replace(
        environment.info,
        activity_type=activity,
        workflow_type=WORKFLOW_TYPES[operation],
        workflow_id=change_id(cluster, operation, member),
        workflow_run_id=RUN_ID,
    )
    return environment
