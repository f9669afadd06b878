"""A command that fails says why on stderr, whatever its output format. Its stdout has only that format."""

from __future__ import annotations

from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from memberflow.cli import doctor, dry_run, run_change, session, watch
from memberflow.cli.terminal import output_mode
from memberflow.client.errors import DONE, FAILED, REFUSED, STILL_RUNNING
from memberflow.membership.model.verdicts import Check, Refuse
from memberflow.membership.reasons.failures import Failure
from memberflow.payloads.apply import ApplyPlan, ApplyRequest
from memberflow.payloads.outcomes import Outcome, failure_fields
from memberflow.payloads.requests import RemoveRequest

REQUEST = RemoveRequest(cluster="prod", member="etcd-3")
REFUSAL = Refuse("2 voters would remain", "replace it instead", Failure.TOO_FEW_VOTERS)
CHECKS = (Check("removal", REFUSAL),)


@pytest.fixture(autouse=True, params=["name", "json"])
def output_format(request, monkeypatch):
    monkeypatch.setattr(output_mode, "format", request.param)
    monkeypatch.setattr(output_mode, "json_printed", False)
    monkeypatch.setattr(dry_run, "connect_with_worker", AsyncMock(return_value=(None, None)))
    monkeypatch.setattr(dry_run, "find_running", AsyncMock(return_value=None))


def outcome(kind, **fields):
    return Outcome(cluster="prod", member="etcd-3", outcome=kind, workflow_id=REQUEST.workflow_id, run_id="", **fields)


def assert_explained(printed):
    assert REFUSAL.message in printed.err
    assert f"Next: {REFUSAL.hint}" in printed.err
    assert "Next:" not in printed.out


@pytest.mark.parametrize(("kind", "code"), [("refused", REFUSED), ("rolled-back", FAILED), ("failed", FAILED)])
def test_unsuccessful_change_is_explained(capsys, kind, code):
    run_change.print_outcome(outcome(kind, **failure_fields(REFUSAL)), code)
    assert_explained(capsys.readouterr())


def test_successful_change_prints_only_its_result(capsys):
    run_change.print_outcome(outcome("removed"), DONE)
    printed = capsys.readouterr()
    assert len(printed.out.splitlines()) == 1
    assert printed.err == ""


async def test_refused_dry_run_is_explained(capsys, monkeypatch):
    plan = SimpleNamespace(checks=CHECKS)
    monkeypatch.setattr(dry_run, "fetch_change_plan", AsyncMock(return_value=plan))
    assert await dry_run.dry_run_change(REQUEST, verbose=False) == REFUSED
    assert_explained(capsys.readouterr())


async def test_refused_dry_run_of_an_apply_is_explained(capsys, monkeypatch):
    request = ApplyRequest(cluster="prod", members=[{"name": "etcd-1", "peer_urls": ["http://etcd-1:2380"]}])
    monkeypatch.setattr(dry_run, "fetch_apply_plan", AsyncMock(return_value=ApplyPlan("prod", (), CHECKS)))
    assert await dry_run.dry_run_apply(request, verbose=False) == REFUSED
    assert_explained(capsys.readouterr())


async def test_watch_names_the_changes_that_are_still_running(capsys, monkeypatch):
    client = SimpleNamespace(get_workflow_handle=lambda workflow_id: workflow_id)
    monkeypatch.setattr(session, "connect_to_temporal", AsyncMock(return_value=(client, None)))
    monkeypatch.setattr(watch, "_open_change_ids", AsyncMock(return_value=[REQUEST.workflow_id]))
    monkeypatch.setattr(run_change, "follow_on_terminal", AsyncMock(return_value=None))
    assert await watch._watch_all("prod", timedelta(0)) == STILL_RUNNING
    assert "Still running in prod: the removal of etcd-3" in capsys.readouterr().err


async def test_failed_check_of_doctor_is_explained(capsys, monkeypatch):
    async def run_checks():
        yield doctor.DoctorCheck("cluster prod", REFUSAL.message, "fail", REFUSAL.hint, REFUSAL.code, FAILED)

    monkeypatch.setattr(doctor, "_run_checks", run_checks)
    assert await doctor._doctor(verbose=False) == FAILED
    assert_explained(capsys.readouterr())
