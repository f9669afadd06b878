"""A change, the apply that makes the same change, and their dry runs agree on verdict, warnings and exit code."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest
from apply_scenarios import request, start_apply, wait_for_learner

from memberflow.cli import dry_run
from memberflow.cli.terminal import output_mode
from memberflow.client.errors import DONE, USAGE, CommandError
from memberflow.membership.reasons.codes import Code
from memberflow.payloads.apply import ApplyRequest
from memberflow.payloads.requests import ChangeRequest, JoinRequest, RemoveRequest, ReplaceRequest
from memberflow.settings import read_settings
from support.fake_etcd.scenarios import url, wait_until_queued


@pytest.fixture
def plan(temporal, fake_worker, monkeypatch, capsys):
    """Return a function that makes a dry run as the CLI does, and returns its exit code and its JSON output."""

    async def connect():
        return temporal, replace(read_settings(), task_queue=fake_worker[1])

    async def run(change: ChangeRequest | ApplyRequest):
        command = dry_run.dry_run_apply if isinstance(change, ApplyRequest) else dry_run.dry_run_change
        capsys.readouterr()
        code = await command(change, verbose=False)
        return code, json.loads(capsys.readouterr().out.splitlines()[-1])

    monkeypatch.setattr(dry_run, "connect_with_worker", connect)
    monkeypatch.setattr(output_mode, "format", "json")
    monkeypatch.setattr(output_mode, "json_printed", False)
    return run


async def assert_would_attach(plan, change: ChangeRequest | ApplyRequest) -> None:
    code, output = await plan(change)
    assert code == DONE
    assert output["verdict"] == "go"
    assert [check["code"] for check in output["checks"]] == [Code.ALREADY_RUNNING]


async def test_dry_run_of_a_running_change_says_that_it_would_attach(make_scenario, plan):
    """The old member is gone, and the running replacement has no outcome yet that would explain why."""
    scenario = make_scenario(5)
    scenario.cluster.kill(scenario.member("etcd-3").id)
    new_member = {"cluster": scenario.name, "name": "etcd-9", "peer_urls": (url("etcd-9"),)}
    replacement = ReplaceRequest(old="etcd-3", **new_member)
    removal = RemoveRequest(cluster=scenario.name, member="etcd-2")
    await scenario.start(replacement)
    await wait_for_learner(scenario)
    await scenario.start(removal)
    await wait_until_queued(scenario, 1)
    await assert_would_attach(plan, replacement)
    await assert_would_attach(plan, JoinRequest(**new_member))
    await assert_would_attach(plan, removal)
    with pytest.raises(CommandError, match="already running with a different request") as caught:
        await plan(ReplaceRequest(old="etcd-4", **new_member))
    assert caught.value.code == USAGE


async def test_dry_run_of_a_running_apply_says_that_it_would_attach(make_scenario, plan):
    scenario = make_scenario(3)
    await start_apply(scenario, "etcd-1", "etcd-2", "etcd-4")
    await wait_for_learner(scenario)
    await assert_would_attach(plan, request(scenario, "etcd-1", "etcd-2", "etcd-4"))
    with pytest.raises(CommandError, match="already running with a different request"):
        await plan(request(scenario, "etcd-1", "etcd-2", "etcd-5"))
