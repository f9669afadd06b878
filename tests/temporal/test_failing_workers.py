"""Changes whose workflow task or activity keeps failing, as after a downgrade of the workers or because of a bug."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from temporalio import workflow
from temporalio.worker import Worker

from memberflow.cli.progress import describe_progress
from memberflow.client.change_status import read_change_status
from memberflow.client.control import cancel_pending_error
from memberflow.client.errors import UNAVAILABLE, CommandError
from memberflow.client.inspect import inspect
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.failures import Failure
from memberflow.payloads.ids import change_id
from memberflow.settings import read_settings
from support.fake_etcd.scenarios import until


@workflow.defn(name="JoinMember", sandboxed=False)
class IncompatibleJoin:
    """Fails its workflow task, which Temporal retries forever."""

    @workflow.run
    async def run(self, request: dict[str, Any]) -> None:
        raise RuntimeError("incompatible workflow code")


async def test_failing_workflow_task_is_not_reported_as_a_missing_worker(temporal):
    """Starting another worker of the same version would not help."""
    async with Worker(temporal, task_queue="old", workflows=[IncompatibleJoin]):
        join = await temporal.start_workflow("JoinMember", {}, id=change_id("prod", "join", "old"), task_queue="old")

        async def failing_status():
            status = await read_change_status(temporal, join)
            return status if status.run.workflow_task_failing else None

        status = await until(failing_status, "the third attempt of the workflow task")
        assert str(describe_progress(status)).startswith("The join of old: the workflow task keeps failing")
        error = cancel_pending_error(status)
        assert error.exit_code == UNAVAILABLE
        assert "if a newer version started this change" in error.hint
        await join.terminate()


def fail_with_a_bug(*_args, **_kwargs):
    raise ValueError("not enough values to unpack" + "." * 5000)


async def test_change_names_the_bug_in_its_activity_and_continues_after_the_fix(make_scenario):
    scenario = make_scenario(3)
    scenario.auto_start_learner()
    scenario.etcd.check_status = fail_with_a_bug
    join = await scenario.join()

    async def failing_status():
        status = await read_change_status(scenario.client, join)
        return status if status.wait_code == Code.STATUS_CHECK_FAILING else None

    status = await until(failing_status, "the preflight to fail")
    assert "ValueError: not enough values to unpack" in status.waiting_for
    assert "a bug in memberflow" in status.waiting_for
    del scenario.etcd.check_status
    assert (await join.result()).outcome == "promoted"


async def test_inspection_names_the_bug_in_its_activity(make_scenario):
    scenario = make_scenario(3)
    scenario.etcd.check_status = fail_with_a_bug
    with pytest.raises(CommandError) as caught:
        await inspect(scenario.client, replace(read_settings(), task_queue=scenario.queue), scenario.name)
    assert caught.value.reason_code == Failure.ACTIVITY_FAILED
    assert "ValueError: not enough values to unpack" in caught.value.message
