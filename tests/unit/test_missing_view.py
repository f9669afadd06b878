"""A missing view is missing evidence: a command that depends on it waits for a worker, and draws no conclusion."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest
from pydantic_core import to_jsonable_python
from status_builders import NEW_ID, cluster, learner
from temporalio.api.common.v1 import WorkflowExecution, WorkflowType
from temporalio.api.enums.v1 import WorkflowExecutionStatus
from temporalio.api.workflow.v1 import WorkflowExecutionInfo
from temporalio.service import RPCError, RPCStatusCode

from memberflow.cli import dry_run, session
from memberflow.cli.cancel import _cancel
from memberflow.cli.env import _env
from memberflow.cli.member_env import MemberEnvWriter
from memberflow.client import change_status, changes, control, follow, new_member, start
from memberflow.client.change_status import PendingWait
from memberflow.client.errors import DONE, FAILED, STILL_RUNNING, UNAVAILABLE, CommandError
from memberflow.client.runs import Run
from memberflow.exec.temporal import Temporal
from memberflow.membership.model.member_env import build_member_env
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.failures import Failure
from memberflow.membership.reasons.reason import Reason
from memberflow.payloads.ids import WORKFLOW_TYPES, change_id
from memberflow.payloads.requests import ReplaceRequest
from memberflow.payloads.views import ChangeView
from memberflow.settings import read_settings
from worker import _STICKY_QUEUE_TIMEOUT

REQUEST = ReplaceRequest(cluster="prod", old="etcd-3", name="etcd-4", peer_urls=("http://10.0.0.14:2380",))
MEMBER_ENV = build_member_env(cluster(3, learner(name="")).members, NEW_ID, "etcd-4")
ADDED = ChangeView("", "sync", member_id=NEW_ID)
QUEUED = ChangeView("", "lock", waiting_for="waiting for the cluster lock", wait_code=Code.QUEUED)
# Seconds until a worker responds to a query.
AFTER_RESTART = _STICKY_QUEUE_TIMEOUT.total_seconds() + 1
NEVER = float("inf")


class StubClient:
    """Serves the changes of etcd-4. A query fails, without waiting, if its timeout is below the change's delay."""

    def __init__(self):
        self.runs = {}
        self.handles = {}

    def add(self, operation, view, delay, **run_fields):
        async def query(name, rpc_timeout):
            if rpc_timeout.total_seconds() < delay:
                raise RPCError("Timeout expired", RPCStatusCode.CANCELLED, b"")
            return to_jsonable_python(view if name == "progress" else MEMBER_ENV)

        workflow_id = change_id("prod", operation, "etcd-4")
        info = WorkflowExecutionInfo(
            execution=WorkflowExecution(workflow_id=workflow_id),
            type=WorkflowType(name=WORKFLOW_TYPES[operation]),
            task_queue=read_settings().task_queue,
            status=WorkflowExecutionStatus.WORKFLOW_EXECUTION_STATUS_RUNNING,
        )
        self.runs[workflow_id] = Run(info, **run_fields)
        self.handles[workflow_id] = Mock(id=workflow_id, query=query)
        return self.handles[workflow_id]

    def get_workflow_handle(self, workflow_id, **_):
        return self.handles[workflow_id]

    async def find_run(self, workflow_id):
        return self.runs.get(workflow_id)

    async def describe_run(self, handle):
        return self.runs[handle.id]


@pytest.fixture
def client(monkeypatch):
    client = StubClient()
    monkeypatch.setattr(session, "connect_to_temporal", AsyncMock(return_value=(client, read_settings())))
    monkeypatch.setattr(change_status, "describe_run", StubClient.describe_run)
    for module in (changes, new_member, start):
        monkeypatch.setattr(module, "find_run", StubClient.find_run)
    for module in (new_member, start):
        monkeypatch.setattr(module, "read_requested_peer_urls", AsyncMock(return_value=REQUEST.peer_urls))
    monkeypatch.setattr(start, "read_change_request", AsyncMock(return_value=REQUEST.model_dump(mode="json")))
    monkeypatch.setattr(new_member, "read_cluster_status", AsyncMock(return_value=cluster(3, learner(name=""))))
    return client


async def env(_client):
    assert await _env("prod", "etcd-4", None, None) == DONE


async def env_with_operation(_client):
    assert await _env("prod", "etcd-4", "replace", None) == DONE


async def env_of_queued_join(client):
    client.add("join", QUEUED, delay=0)
    assert await _env("prod", "etcd-4", "join", None) == DONE


async def replace_with_learner_id(client):
    repeated = REQUEST.model_copy(update={"old": NEW_ID})
    assert await start.find_running(client, read_settings(), repeated) == REQUEST.workflow_id


async def replace_dry_run(client):
    check = await dry_run._check_running(client, read_settings(), REQUEST)
    assert check
    assert check.verdict.code == Code.ALREADY_RUNNING


COMMANDS = [env, env_with_operation, env_of_queued_join, replace_with_learner_id, replace_dry_run]


@pytest.mark.parametrize("command", COMMANDS)
async def test_command_outlasts_a_worker_restart(client, command):
    client.add("replace", ADDED, AFTER_RESTART)
    await command(client)


@pytest.mark.parametrize("command", COMMANDS)
async def test_command_reports_a_missing_view_as_a_missing_worker(client, command):
    client.add("replace", ADDED, NEVER)
    with pytest.raises(CommandError, match="progress query") as caught:
        await command(client)
    assert caught.value.exit_code == UNAVAILABLE
    assert caught.value.reason_code == Failure.NO_WORKER


async def test_member_env_query_reports_a_missing_worker(client):
    status = await change_status.read_change_status(client, client.add("join", ADDED, NEVER))
    with pytest.raises(CommandError, match="no worker responded to the member env query") as caught:
        await change_status.read_member_env(client, status)
    assert caught.value.exit_code == UNAVAILABLE


async def test_env_of_queued_join_succeeds_while_its_wait_for_the_lock_is_retried(client, monkeypatch):
    """A worker that shuts down gracefully fails the activity, whose retry is then reported instead of the queue."""
    retry = Reason("retrying a failed status check", code=Code.STATUS_CHECK_FAILING)
    monkeypatch.setattr(change_status, "read_pending_wait", AsyncMock(return_value=PendingWait(None, retry)))
    client.add("replace", ADDED, AFTER_RESTART)
    await env_of_queued_join(client)


@pytest.mark.parametrize(("state", "exit_code"), [("is_half_paused", STILL_RUNNING), ("cancel_requested", FAILED)])
async def test_env_reports_a_pause_or_a_cancellation_without_a_view(client, state, exit_code):
    client.add("replace", ADDED, NEVER, **{state: True})
    with pytest.raises(CommandError) as caught:
        await env(client)
    assert caught.value.exit_code == exit_code


async def test_paused_change_does_not_wait_for_a_view(client):
    """Temporal rejects a query to a paused run at once, but not to one that it still reports as running."""
    handle = client.add("replace", ADDED, AFTER_RESTART, is_half_paused=True)
    status = await change_status.require_change_status(client, handle)
    assert status.view is None


async def test_env_file_writer_does_not_wait_for_a_view(client):
    client.add("replace", ADDED, AFTER_RESTART)
    join = client.add("join", QUEUED, delay=0)
    writer = MemberEnvWriter()
    await writer.update(client, await change_status.read_change_status(client, join))
    assert not writer.is_added("etcd-4")


async def test_exec_does_not_wait_for_a_view(client, monkeypatch):
    client.add("replace", ADDED, AFTER_RESTART)
    monkeypatch.setattr(Temporal, "_connect", AsyncMock(return_value=client))
    monkeypatch.setattr(Temporal, "_read_request", AsyncMock(return_value=REQUEST))
    change = await Temporal().read_open_change("prod", "etcd-4", None)
    assert change.member_id == ""


async def test_cancel_reports_an_unresponsive_worker_after_5s_and_gives_up_after_15s(client, monkeypatch, capsys):
    client.add("join", ADDED, NEVER)
    output_by_second = []

    async def sleep_one_second(*_args, **_kwargs):
        output_by_second.append(capsys.readouterr().err)

    monkeypatch.setattr(control, "cancel", AsyncMock())
    monkeypatch.setattr(follow._CloseWatcher, "sleep", sleep_one_second)
    with monkeypatch.context() as clock:
        clock.setattr(asyncio.get_running_loop(), "time", lambda: len(output_by_second))
        with pytest.raises(CommandError, match="the cancellation stays pending"):
            await _cancel("prod", "etcd-4", "join", "alice")
    assert len(output_by_second) == 16
    assert [second for second, text in enumerate(output_by_second) if "no worker is responding" in text] == [6]
