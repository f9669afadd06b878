"""Changes of clusters in memory, on a real Temporal server, for what is hard to time on real etcd."""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass, field
from typing import Any

import pytest
from temporalio.client import Client, WorkflowFailureError, WorkflowHandle
from temporalio.exceptions import ApplicationError, CancelledError

from memberflow.client.changes import read_lock
from memberflow.membership.errors import InvalidConfiguration
from memberflow.membership.model import MemberEnv
from memberflow.membership.policy import Policy
from memberflow.messages.ids import change_id, lock_id
from memberflow.messages.lock import LockState
from memberflow.messages.outcomes import Outcome
from memberflow.messages.requests import ChangeRequest, JoinRequest, Operation, ReplaceRequest
from memberflow.messages.views import ChangeView
from support.fake_etcd.cluster import MemoryCluster, Process
from support.fake_etcd.faulty import FaultyEtcd

LOOSE = {"min_voters": 1}
WORKFLOWS: dict[Operation, str] = {"join": "JoinMember", "remove": "RemoveMember", "replace": "ReplaceMember"}


def url(name: str) -> str:
    return f"http://{name}:2380"


@dataclass
class Scene:
    """A cluster in memory, and the changes of it."""

    client: Client
    queue: str
    name: str
    cluster: MemoryCluster
    etcd: FaultyEtcd
    policies: dict[str, Policy]
    #: The changes that were started here.
    started: list[WorkflowHandle[Any, Outcome]] = field(default_factory=list)

    async def start(self, request: ChangeRequest) -> WorkflowHandle[Any, Outcome]:
        workflow_id = change_id(self.name, request.operation, request.subject)
        change = await self.client.start_workflow(
            WORKFLOWS[request.operation], request, id=workflow_id, task_queue=self.queue, result_type=Outcome
        )
        self.started.append(change)
        return change

    async def join(self, name: str = "etcd-9", **more: Any) -> WorkflowHandle[Any, Outcome]:
        return await self.start(JoinRequest(cluster=self.name, name=name, peer_urls=(more.pop("at", url(name)),)))

    async def replace(self, old: str = "etcd-3", at: str = url("etcd-9")) -> WorkflowHandle[Any, Outcome]:
        return await self.start(ReplaceRequest(cluster=self.name, old=old, name="etcd-9", peer_urls=(at,)))

    def member(self, name: str) -> Process:
        return next(m for m in self.cluster.members.values() if m.name == name)

    def added(self) -> Process:
        return next(m for m in self.cluster.members.values() if m.is_learner)

    def starts_at_once(self) -> None:
        self.starts_as("etcd-9")

    def starts_as(self, name: str) -> None:
        self.cluster.on_added = lambda member: self.cluster.start(member.id, name)

    def start_learner(self, name: str = "etcd-9") -> None:
        self.cluster.start(self.added().id, name)

    @property
    def lock_id(self) -> str:
        return lock_id(self.name)

    @property
    def applied(self) -> list[str]:
        return [what for what, _ in self.cluster.applied]

    async def lock(self) -> LockState:
        return await read_lock(self.client, self.name)


async def view(handle: WorkflowHandle[Any, Any]) -> ChangeView:
    return await handle.query("progress", result_type=ChangeView)


async def until(condition, what: str, timeout: float = 30.0):
    """The first true value of an async condition."""
    deadline = time.monotonic() + timeout
    while not (value := await condition()):
        if time.monotonic() > deadline:
            raise AssertionError(f"waited {timeout} s for: {what}")
        await asyncio.sleep(0.2)
    return value


async def is_in_line(handle: WorkflowHandle[Any, Any]) -> bool:
    """Whether the change waits for its turn, and an activity watches that."""
    pending = (await handle.describe()).raw_description.pending_activities
    return [each.activity_type.name for each in pending] == ["wait_for_lock"]


async def in_line(made: Scene, count: int) -> None:
    async def all_there() -> bool:
        return sum([await is_in_line(change) for change in made.started]) == count

    await until(all_there, f"{count} changes in line")


async def handover_of(handle: WorkflowHandle[Any, Any]) -> MemberEnv:
    """The values for the new member's start, as soon as its learner is added."""

    async def values() -> MemberEnv | None:
        return await handle.query("member_env", result_type=MemberEnv | None)

    return await until(values, "the handover")


async def waiting_join(made: Scene, name: str = "etcd-9"):
    """A join that has the turn, and a learner that has not started."""
    join = await made.join(name)
    await waits(join, "sync")
    return join


async def waits(handle: WorkflowHandle[Any, Any], stage: str) -> None:
    async def there() -> bool:
        return (await view(handle)).stage == stage

    await until(there, f"the stage {stage}")


async def failure(handle: WorkflowHandle[Any, Any]) -> tuple[str, Outcome]:
    with pytest.raises(WorkflowFailureError) as failed:
        await handle.result()
    return failed.value.cause.type, Outcome.model_validate(failed.value.cause.details[0])


async def cancelled(handle: WorkflowHandle[Any, Any]) -> None:
    with pytest.raises(WorkflowFailureError) as failed:
        await handle.result()
    assert isinstance(failed.value.cause, CancelledError)


async def failure_of(handle: WorkflowHandle[Any, Any], within: float | None = None) -> str:
    """The type of the failure by which a workflow ends, CancelledError where it was cancelled. `within`: seconds."""
    with pytest.raises(WorkflowFailureError) as failed:
        await asyncio.wait_for(handle.result(), within)
    cause = failed.value.cause
    return str(cause.type) if isinstance(cause, ApplicationError) else type(cause).__name__


def looked(scene: Scene, then) -> None:
    """Calls `then` after each look, when its answer is on its way."""
    look = scene.etcd.look

    def looks(*args, **more):
        status = look(*args, **more)
        then(status)
        return status

    scene.etcd.look = looks


def misconfigured(*_args, **_more):
    raise InvalidConfiguration("a typing error")
