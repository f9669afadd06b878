"""The tests run workflow code in the strict sandbox, which rejects clocks and random numbers."""

from __future__ import annotations

from temporalio.worker.workflow_sandbox import SandboxedWorkflowRunner

from worker import sandbox


def is_passed_through(runner: SandboxedWorkflowRunner, module: str) -> bool:
    return module in runner.restrictions.passthrough_modules


def test_workflow_modules_are_passed_through_only_in_production():
    """Our other packages contain only data types and activities, and are always passed through."""
    assert [is_passed_through(sandbox(strict=strict), "workflows") for strict in (True, False)] == [False, True]
    assert all(is_passed_through(sandbox(strict=True), module) for module in ("activities", "memberflow"))
