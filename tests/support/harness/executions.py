"""Inspects workflows from within the test process. Spawning a CLI for each query would overload the machine."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Coroutine, Iterable
from functools import cached_property
from threading import Thread
from typing import Any, TypeVar

from google.protobuf.json_format import MessageToDict
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflow.v1 import PendingActivityInfo
from temporalio.api.workflowservice.v1 import DescribeWorkflowExecutionRequest, DescribeWorkflowExecutionResponse
from temporalio.client import Client, WorkflowHandle, WorkflowHistory, WorkflowQueryFailedError
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.service import RPCError, RPCStatusCode

from memberflow.client.runs import list_runs
from memberflow.settings import quiet_runtime
from support.harness.command import eventually

T = TypeVar("T")

RUNNING = "WORKFLOW_EXECUTION_STATUS_RUNNING"


def heartbeat_codes(activities: Iterable[PendingActivityInfo]) -> set[str]:
    """Return the reason codes in the latest heartbeats of the pending activities."""
    details = (json.loads(p.data) for a in activities for p in a.heartbeat_details.payloads if p.data)
    return {detail["code"] for detail in details if isinstance(detail, dict) and detail.get("code")}


class Executions:
    """A blocking client for one server. It has its own event loop, because tests block the thread of pytest's loop."""

    def __init__(self, address: str) -> None:
        self._address = address
        self._loop = asyncio.new_event_loop()
        Thread(target=self._loop.run_forever, daemon=True).start()

    def view(self, workflow_id: str) -> dict[str, Any]:
        """Return the result of a change's `progress` query. Retry while the server is busy with another query."""

        def query() -> dict[str, Any] | None:
            try:
                return self._run(self._handle(workflow_id).query("progress"))
            except RPCError as error:
                if error.status is RPCStatusCode.RESOURCE_EXHAUSTED:
                    return None
                raise

        return eventually(query, "the server to accept a query")

    def view_field(self, workflow_id: str, field: str) -> str:
        """Return one field of `view`, or "" if the change has not started yet."""
        try:
            return str(self.view(workflow_id)[field])
        except (RPCError, WorkflowQueryFailedError):
            return ""

    def describe(self, workflow_id: str) -> dict[str, Any]:
        return MessageToDict(self._describe_raw(workflow_id))

    def pending(self, workflow_id: str) -> list[dict[str, Any]]:
        """Return the workflow's pending activities."""
        return self.describe(workflow_id).get("pendingActivities", [])

    def heartbeat(self, workflow_id: str) -> str:
        """Return the heartbeat details of the pending activities as text, or "" if the change has not started yet."""
        try:
            description = self._describe_raw(workflow_id)
        except RPCError:
            return ""
        payloads = (payload.data for a in description.pending_activities for payload in a.heartbeat_details.payloads)
        return "\n".join(data.decode() for data in payloads)

    def wait_codes(self, workflow_id: str) -> set[str]:
        """Return the reason codes of the change's current wait, from its `progress` query and its heartbeats."""
        try:
            pending = self._describe_raw(workflow_id).pending_activities
        except RPCError:
            return set()
        return ({self.view_field(workflow_id, "wait_code")} | heartbeat_codes(pending)) - {""}

    def history(self, workflow_id: str) -> list[dict[str, Any]]:
        """Return the history events in Temporal's JSON format."""
        history: WorkflowHistory = self._run(self._handle(workflow_id).fetch_history())
        return history.to_json_dict()["events"]

    def running(self, cluster: str) -> list[str]:
        """Return the IDs of a cluster's running changes. Visibility lags, so each one is confirmed with a describe."""
        query = f"ExecutionStatus = 'Running' AND WorkflowId STARTS_WITH 'memberflow:{cluster}:'"

        client = self._client

        async def list_ids() -> list[str]:
            return [run.workflow_id async for run in list_runs(client, query)]

        return [i for i in self._run(list_ids()) if self.describe(i)["workflowExecutionInfo"]["status"] == RUNNING]

    def terminate(self, workflow_id: str) -> None:
        self._run(self._handle(workflow_id).terminate(reason="a test"))

    def _describe_raw(self, workflow_id: str) -> DescribeWorkflowExecutionResponse:
        """Describe the workflow with the raw API, because the SDK raises ValueError for a paused workflow."""
        client, execution = self._client, WorkflowExecution(workflow_id=workflow_id)
        request = DescribeWorkflowExecutionRequest(namespace=client.namespace, execution=execution)
        return self._run(client.workflow_service.describe_workflow_execution(request, retry=True))

    def _handle(self, workflow_id: str) -> WorkflowHandle[Any, Any]:
        return self._client.get_workflow_handle(workflow_id)

    @cached_property
    def _client(self) -> Client:
        connect = Client.connect(self._address, data_converter=pydantic_data_converter, runtime=quiet_runtime())
        return self._run(connect)

    def _run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(30)
