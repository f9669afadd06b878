"""
This version can decode the activity payloads that earlier versions have left in Temporal.

Replay does not show that. It never decodes an activity's input or heartbeat, but a worker that takes over a waiting
change does. If a test here fails, give the new field a default, or keep accepting the old value.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from pydantic import TypeAdapter, ValidationError
from temporalio import exceptions, workflow
from temporalio.api.common.v1 import Payload
from temporalio.client import WorkflowHistory
from temporalio.testing import ActivityEnvironment

from activities.waits import _progress_from_last_attempt
from memberflow.client.converter import DATA_CONVERTER
from memberflow.membership.steps import STEPS
from support.repository import HISTORIES, recorded_histories
from tools.public_interface import activity_definitions
from worker import WORKFLOWS
from workflows.run_activity import infer_mutation_result

HEARTBEATS = [
    json.loads(line) for file in HISTORIES.glob("*/heartbeats.jsonl") for line in file.read_text().splitlines()
]
ACTIVITIES = activity_definitions()
SIGNALS = {name: signal for w in WORKFLOWS for name, signal in workflow._Definition.must_from_class(w).signals.items()}
#: Only inspections run these. An inspection lasts seconds, and is never continued after an upgrade.
INSPECTIONS = {"inspect_cluster", "probe_cluster", "list_clusters", "check_access", "check_credentials"}
#: The fake etcd cannot disarm an alarm. The payloads are those of every other mutation.
NOT_RECORDED = {"disarm_alarm"}


def activity_payloads(file: Path) -> Iterator[tuple[str, str, Sequence[Payload]]]:
    """Yield the activity's name, "input" or "result", and the payloads. A local activity records only its result."""
    names = {}
    for event in WorkflowHistory.from_json("", file.read_text()).events:
        scheduled, completed = (
            event.activity_task_scheduled_event_attributes,
            event.activity_task_completed_event_attributes,
        )
        marker = event.marker_recorded_event_attributes
        if scheduled.activity_type.name:
            names[event.event_id] = scheduled.activity_type.name
            yield scheduled.activity_type.name, "input", scheduled.input.payloads
        elif completed.scheduled_event_id:
            yield names[completed.scheduled_event_id], "result", completed.result.payloads
        elif marker.marker_name == "core_local_activity" and "result" in marker.details:
            name = json.loads(marker.details["data"].payloads[0].data)["activity_type"]
            yield name, "result", marker.details["result"].payloads


def typed_payloads(file: Path) -> Iterator[tuple[Payload, Any]]:
    """Yield the payloads of the activities and the signals, each with the type as which this version decodes it."""
    for name, kind, payloads in activity_payloads(file):
        types = ACTIVITIES[name].arg_types if kind == "input" else [ACTIVITIES[name].ret_type]
        assert len(payloads) == len(types), f"the {kind} of {name}"
        yield from zip(payloads, types, strict=True)
    for event in WorkflowHistory.from_json("", file.read_text()).events:
        signal = event.workflow_execution_signaled_event_attributes
        if signal.signal_name:
            yield from zip(signal.input.payloads, SIGNALS[signal.signal_name].arg_types, strict=False)


@pytest.mark.parametrize("file", recorded_histories(), ids=lambda file: f"{file.parent.name}/{file.stem}")
def test_activity_and_signal_payloads_decode(file):
    for payload, payload_type in typed_payloads(file):
        DATA_CONVERTER.payload_converter.from_payload(payload, payload_type)


def assert_keeps_every_key(payload_type: Any, data: str | bytes) -> None:
    """A worker ignores an unknown key, so a renamed field would silently get its default."""
    dropped = []
    try:
        TypeAdapter(payload_type).validate_json(data, extra="forbid")
    except ValidationError as error:
        # A `Warn` is read as its base class `Reason`, which has everything but the type tag.
        dropped = [e["loc"] for e in error.errors() if (e["loc"][-1:], e["input"]) != (("kind",), "warn")]
    assert not dropped, "a running change would lose these values: keep each field, or its old name as an alias"


@pytest.mark.parametrize("file", recorded_histories(), ids=lambda file: f"{file.parent.name}/{file.stem}")
def test_decoding_drops_no_recorded_key(file):
    """This leaves out requests, which reject an unknown key anyway, and outcomes, which are in the public interface."""
    for payload, payload_type in typed_payloads(file):
        if payload.data:  # None is encoded without data
            assert_keeps_every_key(payload_type, payload.data)


def test_histories_cover_every_activity_of_a_change():
    recorded = {name for file in recorded_histories() for name, _, _ in activity_payloads(file)}
    assert ACTIVITIES.keys() - recorded == INSPECTIONS | NOT_RECORDED


@pytest.mark.parametrize(
    "heartbeat", [h for h in HEARTBEATS if h["activity"] not in STEPS], ids=lambda h: h["activity"]
)
def test_wait_continues_from_recorded_heartbeat(heartbeat):
    """The readers ignore a heartbeat that they cannot decode, so the wait's timeouts would silently start again."""
    [details] = heartbeat["details"]
    environment = ActivityEnvironment()
    environment.info = replace(environment.info, heartbeat_details=[details])
    progress = environment.run(_progress_from_last_attempt)
    assert progress is not None
    assert progress.elapsed == details["elapsed"]
    assert progress.idle == details["idle"]
    assert progress.code == details["code"]
    assert_keeps_every_key(type(progress), json.dumps(details))


@pytest.mark.parametrize("heartbeat", [h for h in HEARTBEATS if h["activity"] in STEPS], ids=lambda h: h["activity"])
def test_recorded_heartbeat_of_a_mutation_shows_its_request_as_in_doubt(heartbeat):
    error = exceptions.ActivityError(
        "", scheduled_event_id=1, started_event_id=2, identity="", activity_type="", activity_id="", retry_state=None
    )
    error.__cause__ = exceptions.TimeoutError(
        "", type=exceptions.TimeoutType.HEARTBEAT, last_heartbeat_details=heartbeat["details"]
    )
    result = infer_mutation_result(error)
    assert result.applied == "maybe"
    assert result.sent_to == heartbeat["details"][1]


def test_heartbeats_cover_every_wait_and_mutation():
    expected = {*STEPS, *(name for name in ACTIVITIES if name.startswith("wait_"))} - NOT_RECORDED
    assert {heartbeat["activity"] for heartbeat in HEARTBEATS} == expected
