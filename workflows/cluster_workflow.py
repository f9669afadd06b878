"""The base class of the workflows that change a cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable
from dataclasses import replace
from typing import Any

from temporalio import workflow
from temporalio.exceptions import ApplicationError

from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.documentation import runbook_heading
from memberflow.membership.reasons.failures import Failure
from memberflow.membership.reasons.reason import Reason
from memberflow.payloads.outcomes import Outcome
from memberflow.payloads.views import ChangeView, Stage, render_details
from workflows.run_activity import MAX_SUMMARY_LENGTH, Abort, await_activity, start_activity

#: What a change is waiting for while a routine status check runs.
CHECKING_STATUS = Reason("checking the cluster status", code=Code.CHECKING_STATUS)


def as_reason(warning: Reason) -> Reason:
    """Return a warning as the view stores it, without the fields of a verdict."""
    return Reason(warning.message, warning.hint, warning.code, foreign_learner_id=warning.foreign_learner_id)


class ClusterWorkflow:
    """Runs activities on the cluster's task queue, and maintains the view that Temporal's UI and the CLI display."""

    def __init__(self) -> None:
        self.view = ChangeView("", "preflight")
        #: The cluster's name in the clusters file.
        self.cluster = ""
        #: The etcd cluster ID. Empty until the first status check.
        self.cluster_id = ""
        #: The voters' client URLs, as of the last status check. They work even if the endpoints are outdated.
        self.voter_urls: tuple[str, ...] = ()
        #: The same as of the first status check, or before an earlier run removed the old member.
        self.previous_voter_urls: tuple[str, ...] = ()
        #: The member in the workflow ID: the new member, or for a removal the old one. Empty for an apply.
        self.member = ""
        #: The task queue of the workers that can reach the cluster. None until the cluster's settings are loaded.
        self.task_queue: str | None = None
        #: The warnings about the cluster as of the last status check. The view has those about the change.
        self.cluster_warnings: tuple[Reason, ...] = ()
        #: The IDs of the members that are known to be learners.
        self.learner_ids: tuple[str, ...] = ()
        self._stage_started_at = workflow.time()

    @workflow.query(description="The current stage, what it is waiting for, sync progress, and the requests sent")
    def progress(self) -> ChangeView:
        return self.view

    def refuse_if_expired(self, change_timeout: float) -> None:
        """
        Raise Abort if the change was requested more than `change_timeout` seconds ago.

        Called after the first status check of a change that may remove a voter. That check is only this late if no
        worker was running or none could reach the cluster, and by now the removal may be unwanted. A run that was
        created by a workflow reset never expires.
        """
        info = workflow.info()
        # Not `info.start_time`, which is when a worker started the first workflow task.
        age = workflow.time() - info.workflow_start_time.timestamp()
        if age > change_timeout and info.original_execution_run_id == info.run_id:
            requested_at = f"{info.workflow_start_time:%Y-%m-%d %H:%M} UTC"
            message = f"the change was requested at {requested_at}, and no worker could check the cluster until now"
            raise Abort(
                Reason(message, "run the same command again if you still want the change", Failure.REQUEST_EXPIRED)
            )

    async def run_activity(
        self,
        activity: Any,
        argument: object,
        options: workflow.ActivityConfig,
        summary: str,
        wait: Reason = CHECKING_STATUS,
        result_type: type | None = None,
    ) -> Any:
        """
        Run a read-only activity and return its result. Raises Abort if it fails.

        `summary` labels the activity in Temporal's UI, and the view shows `wait` while it runs.
        """
        self.show_wait(wait)
        return await await_activity(start_activity(activity, argument, options, summary, self.task_queue, result_type))

    async def sleep(self, seconds: float, summary: str, wait: Reason) -> None:
        """Sleep on a timer labeled `summary`, while the view shows `wait`."""
        self.show_wait(wait)
        await workflow.sleep(seconds, summary=summary[:MAX_SUMMARY_LENGTH])

    def update_view(self, **fields: Any) -> None:
        """Set fields of the view, and publish it to Temporal's UI."""
        self.view = replace(self.view, **fields)
        workflow.set_current_details(render_details(self.view))

    def show_wait(self, wait: Reason | None) -> None:
        """Show what the workflow is waiting for, or with None that it is not waiting."""
        self.update_view(waiting_for=wait.message if wait else "", wait_code=wait.code if wait else "")

    def enter_stage(self, stage: Stage) -> None:
        """Record the duration of the current stage and begin the next."""
        if stage != self.view.stage:
            seconds = {**self.view.seconds, self.view.stage: self._seconds_in_stage()}
            self._stage_started_at = workflow.time()
            self.update_view(
                stage=stage,
                waiting_for="",
                wait_code="",
                held=False,
                progress=None,
                start_deadline=None,
                seconds=seconds,
            )
            workflow.logger.info("stage", extra={"stage": stage})

    def warn(self, warning: Reason) -> None:
        """Add a warning to the view and the outcome, unless it is already there."""
        warning = as_reason(warning)
        if warning.code == Code.PEER_CONNECTIVITY_UNKNOWN:  # its message varies with the members
            is_known = any(known.code == warning.code for known in self.view.warnings)
        else:
            is_known = warning in self.view.warnings
        if not is_known:
            self.update_view(warnings=(*self.view.warnings, warning))
            workflow.logger.warning(warning.message, extra={"code": warning.code})

    def withdraw_warnings(self, outdated: Collection[Reason]) -> None:
        """Remove warnings from the view and the outcome."""
        self.update_view(warnings=tuple(warning for warning in self.view.warnings if warning not in outdated))

    def record_learners(self, learner_ids: Iterable[str]) -> None:
        """Record the current learners, and withdraw the warning about any other, whose hint could remove a voter."""
        self.learner_ids = tuple(learner_ids)
        about_learners = [warning for warning in self.view.warnings if warning.foreign_learner_id]
        self.withdraw_warnings([w for w in about_learners if w.foreign_learner_id not in self.learner_ids])

    def record_cluster_warnings(self, warnings: Iterable[Reason]) -> None:
        """
        Replace the warnings about the cluster with those of a newer status check.

        They may be resolved by the end of the change, so they appear only in the outcome. The one about skipped safety
        checks is shown at once, so that the operator sees it before a request is sent without those checks.
        """
        self.cluster_warnings = ()
        for warning in warnings:
            if warning.code == Code.PEER_CONNECTIVITY_UNKNOWN:
                self.warn(warning)
            else:
                self.cluster_warnings += (warning,)

    def durations(self) -> dict[str, float]:
        """Return the seconds spent in each stage so far, and under `total` the seconds since the workflow started."""
        total = round(workflow.time() - workflow.info().workflow_start_time.timestamp(), 3)
        return {**self.view.seconds, self.view.stage: self._seconds_in_stage(), "total": total}

    def _seconds_in_stage(self) -> float:
        return round(self.view.seconds.get(self.view.stage, 0.0) + workflow.time() - self._stage_started_at, 3)

    def finish(self, outcome: Outcome) -> Outcome:
        """
        End the workflow, returning `outcome` if it is a success.

        Raises CancelledError for a cancelled change, and an ApplicationError with the outcome as its details for any
        other failure, so that the workflow's status in Temporal matches the outcome.
        """
        failure = outcome.failure or ""
        self.update_view(end=outcome)
        self.enter_stage("ended")
        counter = workflow.metric_meter().create_counter("memberflow_changes", "Finished changes, by outcome.")
        cluster = outcome.cluster if self.task_queue else "unknown"  # keep caller-chosen names out of the labels
        labels = {"cluster": cluster, "operation": self.view.operation, "outcome": outcome.outcome, "failure": failure}
        counter.add(1, labels)
        if not failure:
            return outcome
        if outcome.outcome == "cancelled":
            raise asyncio.CancelledError
        # This is the first thing that Temporal's UI shows, so it includes the next step.
        hint = f"\nNext: {outcome.hint}" if outcome.hint else ""
        runbook = f'\nRunbook: section "{heading}"' if (heading := runbook_heading(failure)) else ""
        message = f"{outcome.reason}{hint}{runbook}"
        raise ApplicationError(message, outcome, type=failure, non_retryable=True)
