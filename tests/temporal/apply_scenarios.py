"""Helpers that run and inspect applies on fake clusters."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from temporalio.client import WorkflowFailureError, WorkflowHandle
from temporalio.exceptions import ApplicationError

from memberflow.membership.model.status import ClusterStatus
from memberflow.payloads.apply import ApplyRequest, DesiredMember
from memberflow.payloads.ids import apply_id
from memberflow.payloads.outcomes import Outcome
from support.fake_etcd.cluster import FakeMember
from support.fake_etcd.scenarios import Scenario, until, url

Apply = WorkflowHandle[Any, Outcome]


def request(scenario: Scenario, *names: str, **kwargs: Any) -> ApplyRequest:
    """Return a request for the named members, each with its own peer URL. Unlisted members are pruned."""
    members = tuple(DesiredMember(name=name, peer_urls=(url(name),)) for name in names)
    return ApplyRequest(cluster=scenario.name, members=members, **{"prune": True, **kwargs})


async def start_apply(scenario: Scenario, *names: str, **kwargs: Any) -> Apply:
    return await scenario.client.start_workflow(
        "ApplyMembers",
        request(scenario, *names, **kwargs),
        id=apply_id(scenario.name),
        task_queue=scenario.queue,
        result_type=Outcome,
    )


def auto_start_members(scenario: Scenario) -> None:
    """Start every new member as soon as it is added, under the name in its peer URL."""
    scenario.cluster.on_added = lambda member: scenario.cluster.start(member.id, member.peer_urls[0][7:-5])


def voters(scenario: Scenario) -> set[str]:
    return {member.name for member in scenario.cluster.voters()}


def new_member_names(outcome: Outcome) -> list[str]:
    """Return the names of the new members, in the order in which they joined."""
    return [change.split()[-1] for change in outcome.changes]


async def wait_for_child(apply: Apply, member: str) -> str:
    """Wait until the child change for `member` is running, and return its workflow ID."""

    async def running() -> str:
        children = (await apply.describe()).raw_description.pending_children
        return next((child.workflow_id for child in children if child.workflow_id.endswith(f":{member}")), "")

    return await until(running, f"the change of {member}")


async def apply_failure(apply: Apply) -> tuple[str, Outcome]:
    """Wait for the apply to fail, and return the failure type and its outcome."""
    with pytest.raises(WorkflowFailureError) as caught:
        await apply.result()
    error = caught.value.cause
    assert isinstance(error, ApplicationError), error
    return error.type or "", Outcome.model_validate(error.details[0])


async def wait_for_learner(scenario: Scenario) -> FakeMember:
    """Wait until the cluster has a learner, and return it."""

    async def learner() -> FakeMember | None:
        return next((m for m in scenario.cluster.members.values() if m.is_learner), None)

    return await until(learner, "the learner")


def alter_status(scenario: Scenario, *, version: str = "3.7.1", has_plaintext_auth: bool = False) -> None:
    """Make every status check report what the fake cluster does not model."""
    check_status = scenario.etcd.check_status

    def check_and_alter(*args: Any, **kwargs: Any) -> ClusterStatus:
        status = check_status(*args, **kwargs)
        statuses = {member_id: replace(s, version=version) for member_id, s in status.statuses.items()}
        return replace(status, statuses=statuses, has_plaintext_auth=has_plaintext_auth)

    scenario.etcd.check_status = check_and_alter
