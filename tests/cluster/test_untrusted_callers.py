"""What the worker refuses to do for an attacker who has write access to the Temporal namespace."""

from __future__ import annotations

import socket
from dataclasses import dataclass
from datetime import timedelta
from typing import Any
from uuid import uuid4

import pytest
from temporalio import workflow
from temporalio.client import ActivityFailureError, Client, WorkflowFailureError
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from memberflow.etcd.stubs import rpc_pb2
from memberflow.payloads.ids import change_id
from memberflow.payloads.queues import TASK_QUEUE
from support.harness.core import Cluster, Harness, eventually, follower


@dataclass
class ForgedActivity:
    """An activity that the attacker schedules, and its payload."""

    activity: str
    payload: dict[str, Any]


async def run_forged(forged: ForgedActivity) -> Any:
    return await workflow.execute_activity(
        forged.activity,
        forged.payload,
        task_queue=TASK_QUEUE,
        start_to_close_timeout=timedelta(seconds=20),
        heartbeat_timeout=timedelta(seconds=15),
        retry_policy=RetryPolicy(maximum_attempts=1),
    )


@workflow.defn(name="Evil")
class Evil:
    """A workflow type that the attacker defines."""

    @workflow.run
    async def run(self, forged: ForgedActivity) -> Any:
        return await run_forged(forged)


@workflow.defn(name="RemoveMember")
class ForgedRemoval:
    """A workflow with memberflow's type name and the attacker's code, run by the attacker's worker."""

    @workflow.run
    async def run(self, forged: ForgedActivity) -> Any:
        return await run_forged(forged)


@workflow.defn(name="JoinMember")
class ForgedJoin:
    """The equivalent of `ForgedRemoval` for a join."""

    @workflow.run
    async def run(self, forged: ForgedActivity) -> Any:
        return await run_forged(forged)


class Attacker:
    """Runs workflows on its own worker, and schedules their activities on the harness's worker."""

    def __init__(self, client: Client, cluster: Cluster) -> None:
        self.client = client
        self.cluster = cluster
        self.queue = f"attacker-{uuid4()}"
        etcd = cluster.client(cluster.members[0])
        response = etcd.clusterstub.MemberList(rpc_pb2.MemberListRequest(linearizable=True))
        self.cluster_id = f"{response.header.cluster_id:x}"
        etcd.close()

    def worker(self) -> Worker:
        workflows = [Evil, ForgedRemoval, ForgedJoin]
        return Worker(
            self.client, task_queue=self.queue, workflows=workflows, workflow_runner=UnsandboxedWorkflowRunner()
        )

    def step_input(self, member_id: str, **overrides: Any) -> dict[str, Any]:
        """Return a forged input for removing a member, with the most permissive policy."""
        policy = {"min_voters": 1}
        context = {"cluster": self.cluster.name, "cluster_id": self.cluster_id, "policy": policy, "name": "x"}
        return {"step": "add", "context": {**context, "member_id": member_id, **overrides}}

    async def execute(self, workflow_type: str, activity: str, payload: dict[str, Any], workflow_id: str = "") -> Any:
        """Run the activity from a forged workflow, and return its result or "<error type>: <message>"."""
        workflow_id = workflow_id or change_id(self.cluster.name, "remove", f"x-{uuid4()}")
        handle = await self.client.start_workflow(
            workflow_type,
            ForgedActivity(activity, payload),
            id=workflow_id,
            task_queue=self.queue,
            run_timeout=timedelta(seconds=40),
        )
        try:
            return await handle.result()
        except WorkflowFailureError as failed:
            error = failed.cause.__cause__
            return f"{error.type}: {error.message}" if isinstance(error, ApplicationError) else repr(error)


@pytest.fixture
async def attacker(harness: Harness, temporal: Client):
    """Yield an attacker and its three-voter cluster, and assert afterward that no mutation was sent."""
    cluster = harness.cluster()
    attacker = Attacker(temporal, cluster)
    async with attacker.worker():
        yield attacker
    assert len(cluster.roles()) == 3
    assert cluster.changes() == []


async def test_mutations_run_only_in_change_workflows(attacker):
    """A mutation is rejected if the workflow's type or ID is not that of a change."""
    target = attacker.cluster.id_of(follower(attacker.cluster))
    forged_input = attacker.step_input(target)
    assert "UntrustedCaller: remove_member must not be run by Evil" in await attacker.execute(
        "Evil", "remove_member", forged_input
    )
    error_text = await attacker.execute("RemoveMember", "remove_member", forged_input, f"mine-{uuid4()}")
    assert "is not the ID of a RemoveMember workflow for that cluster" in error_text


async def test_standalone_activities_are_rejected(attacker, temporal):
    """Temporal lets a caller start an activity without a workflow."""
    target = attacker.cluster.id_of(follower(attacker.cluster))
    forged_input = attacker.step_input(target)
    for activity, payload in (("remove_member", forged_input), ("load_cluster_config", attacker.cluster.name)):
        with pytest.raises(ActivityFailureError) as refused:
            await temporal.execute_activity(
                activity,
                payload,
                id=f"alone-{uuid4()}",
                task_queue=TASK_QUEUE,
                start_to_close_timeout=timedelta(seconds=20),
            )
        assert f"{activity} must not be run outside a workflow" in str(refused.value.cause)


async def test_rejected_status_check_opens_no_connection(attacker):
    """This covers a status check from a workflow that is not a change, and one for a different cluster."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        urls = [f"http://127.0.0.1:{listener.getsockname()[1]}"]
        check_input = {**attacker.step_input("a1"), "voter_urls": urls}
        error_text = await attacker.execute("Evil", "check_status", check_input)
        assert error_text == "UntrustedCaller: check_status must not be run by Evil"
        error_text = await attacker.execute(
            "RemoveMember", "check_status", {**check_input, **attacker.step_input("a1", cluster="another")}
        )
        assert "UntrustedCaller: check_status was scheduled for cluster 'another', but" in error_text
        with pytest.raises(BlockingIOError):
            listener.accept()


async def test_forged_step_and_policy_are_ignored(attacker):
    """A mutation uses its own step and the worker's policy. A forged `add` step once took three voters down to one."""
    target = attacker.cluster.id_of(follower(attacker.cluster))
    result = await attacker.execute("RemoveMember", "remove_member", attacker.step_input(target))
    assert result["sent"] is False, result
    assert "min_voters is 3" in result["reason"]["message"], result
    join = change_id(attacker.cluster.name, "join", "x")
    result = await attacker.execute("JoinMember", "remove_learner", attacker.step_input(target), join)
    assert result["sent"] is False, result
    assert "has become a voter" in result["reason"]["message"], result
    error_text = await attacker.execute("JoinMember", "remove_member", attacker.step_input(target), join)
    assert "UntrustedCaller: remove_member must not be run by JoinMember" in error_text


async def test_mutation_without_the_cluster_lock_is_not_sent(attacker):
    """The add passes every other check."""
    forged_input = attacker.step_input("", peer_urls=["http://127.0.0.1:1"])
    join = change_id(attacker.cluster.name, "join", "x")
    result = await attacker.execute("JoinMember", "add_learner", forged_input, join)
    assert result["sent"] is False, result
    assert result["lock_lost"] is True, result


async def test_unreadable_outcome_does_not_break_changes_listing(harness, attacker):
    """An outcome that cannot be parsed does not hide other changes."""
    voter = attacker.cluster.id_of(follower(attacker.cluster))
    assert not (await attacker.execute("RemoveMember", "remove_member", attacker.step_input(voter)))["sent"]

    def outcomes():
        response = harness.run("changes", attacker.cluster.name, "--json")
        return {change["outcome"] for change in response.json["changes"]}

    eventually(lambda: "unreadable" in outcomes(), "the change to be listed", 20)


async def test_forged_force_is_rejected_when_not_allowed(harness, attacker):
    """The clusters file decides whether --force is allowed, regardless of the payload."""
    harness.clusters_file.write_text(
        harness.clusters_file.read_text() + f"[clusters.{attacker.cluster.name}.allow]\nforce = false\n"
    )
    target = attacker.cluster.id_of(follower(attacker.cluster))
    result = await attacker.execute("RemoveMember", "remove_member", attacker.step_input(target, force=True))
    assert result["sent"] is False, result
    assert result["reason"]["code"] == "NotAllowed", result
    assert "--force is not allowed" in result["reason"]["message"]
