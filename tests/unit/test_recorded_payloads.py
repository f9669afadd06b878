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

import pytest
from temporalio import exceptions
from temporalio.api.common.v1 import Payload
from temporalio.client import WorkflowHistory
from temporalio.testing import ActivityEnvironment

from activities.waits import _progress_from_last_attempt
from memberflow.client.converter import DATA_CONVERTER
from memberflow.membership.steps import STEPS
from tools.public_interface import activity_definitions
from workflows.run_activity import infer_mutation_result

RELEASES = Path(__file__).parents[1] / "histories"
HISTORIES = sorted(RELEASES.glob("*/*.json"))
HEARTBEATS = [
    json.loads(line) for file in RELEASES.glob("*/heartbeats.jsonl") for line in file.read_text().splitlines()
]
ACTIVITIES = activity_definitions()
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


@pytest.mark.parametrize("file", HISTORIES, ids=lambda file: f"{file.parent.name}/{file.stem}")
def test_activity_inputs_and_results_decode(file):
    for name, kind, payloads in activity_payloads(file):
        types = ACTIVITIES[name].arg_types if kind == "input" else [ACTIVITIES[name].ret_type]
        assert len(payloads) == len(types), f"the {kind} of {name}"
        DATA_CONVERTER.payload_converter.from_payloads(payloads, types)


def test_histories_cover_every_activity_of_a_change():
    recorded = {name for file in HISTORIES for name, _, _ in activity_payloads(file)}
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
    assert (progress.elapsed, progress.idle, progress.code) == (details["elapsed"], details["idle"], details["code"])


@pytest.mark.parametrize("heartbeat", [h for h in HEARTBEATS if h["activity"] in STEPS], ids=lambda h: h["activity"])
def test_recorded_heartbeat_of_a_mutation_shows_its_request_as_in_doubt(heartbeat):
    error = exceptions.ActivityError(
        "", scheduled_event_id=1, started_event_id=2, identity="", activity_type="", activity_id="", retry_state=None
    )
    error.__cause__ = exceptions.TimeoutError(
        "", type=exceptions.TimeoutType.HEARTBEAT, last_heartbeat_details=heartbeat["details"]
    )
    result = infer_mutation_result(error)
    assert (result.applied, result.sent_to) == ("maybe", heartbeat["details"][1])


def test_heartbeats_cover_every_wait_and_mutation():
    expected = {*STEPS, *(name for name in ACTIVITIES if name.startswith("wait_"))} - NOT_RECORDED
    assert {heartbeat["activity"] for heartbeat in HEARTBEATS} == expected
