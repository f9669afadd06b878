"""What is written for ever: a running change survives keys that come, go and get another name."""

from __future__ import annotations

import base64
import json
from pathlib import Path

import pytest
from temporalio.client import WorkflowHistory
from temporalio.worker import Replayer

from memberflow.clusters import ClusterTable
from memberflow.membership.allow import Allow
from memberflow.membership.policy import Policy
from memberflow.messages.requests import Request
from support.checks.histories import payloads
from worker import WORKFLOWS, sandbox

HISTORIES = sorted((Path(__file__).parents[1] / "histories").glob("*/*.json"))
#: A key that one release had and the next one has not.
OLD = "from_another_release"


def with_key(node, name: str):
    """The same history, in which each object of a payload has one key more."""
    if isinstance(node, dict) and isinstance(node.get("data"), str):
        value = json.loads(base64.b64decode(node["data"]) or b"null")
        if isinstance(value, dict):
            value[name] = {"a": 1}
        return {**node, "data": base64.b64encode(json.dumps(value).encode()).decode()}
    if isinstance(node, dict):
        return {key: with_key(value, name) for key, value in node.items()}
    return [with_key(each, name) for each in node] if isinstance(node, list) else node


@pytest.mark.parametrize("file", HISTORIES, ids=lambda file: file.stem)
async def test_a_change_goes_on_with_a_key_that_has_gone(temporal, file, monkeypatch):
    """Every request, and every answer of an activity, has one that this version does not know."""
    monkeypatch.setattr(Request, "retired_keys", frozenset({OLD}))
    replayer = Replayer(workflows=WORKFLOWS, data_converter=temporal.data_converter, workflow_runner=sandbox())
    history = with_key(json.loads(file.read_text()), OLD)
    workflow_id = history["events"][0]["workflowExecutionStartedEventAttributes"]["workflowId"]
    await replayer.replay_workflow(WorkflowHistory.from_json(workflow_id, history))


@pytest.mark.parametrize("file", HISTORIES, ids=lambda file: file.stem)
def test_no_history_holds_the_clusters_file(file):
    """So its keys may change. A workflow is given the few values that it uses."""
    names = {*Policy.model_fields, *Allow.model_fields, *ClusterTable.model_fields} - {
        *("change_timeout", "task_queue"),  # `ClusterConfig`
        *(
            "cluster_id",
            "endpoints",
            "peer_urls",
            "force",
            "operations",
            "policy",
            "ca",
            "key",
        ),  # they mean other things
    }
    text = " ".join(payloads(json.loads(file.read_text())))
    assert [name for name in names if f'"{name}"' in text] == []
