"""Where a change is, in one line for a person."""

from __future__ import annotations

from dataclasses import replace

import pytest
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflow.v1 import WorkflowExecutionInfo

from memberflow.cli.progress import describe_progress
from memberflow.client.change_status import ChangeStatus
from memberflow.client.runs import Run
from memberflow.membership.model import SyncProgress
from memberflow.messages.outcomes import Outcome
from memberflow.messages.views import ChangeView

SILENT = "the learner does not answer: it advertises http://0.0.0.0:2379, which is not an address"
BEHIND = "the learner is 900 raft entries behind"


def syncing(reason, **progress):
    """A join whose learner has started, as one look at it shows it."""
    run = Run(WorkflowExecutionInfo(execution=WorkflowExecution(workflow_id="memberflow:prod:join:n"), status=1))
    return ChangeStatus(
        run, ChangeView("n joins prod", "sync"), SyncProgress(reason, "replicating", **progress), reason, 1
    )


def test_a_change_that_has_ended_waits_for_nothing():
    """Temporal may still show the heartbeat of its last activity."""
    end = Outcome(cluster="prod", member="n", outcome="promoted", workflow_id="w", run_id="r")
    seen = replace(syncing("waiting for etcd's answer"), view=ChangeView("n joins prod", "ended", end=end))
    assert str(describe_progress(seen)) == "n joins prod: ended"


@pytest.mark.parametrize(
    ("seen", "told"),
    [
        (syncing(BEHIND, percent=82.0, eta=40.0), "n joins prod: 3/4 catches up, 82 %, 40 s left"),
        (syncing(SILENT, percent=100.0), f"n joins prod: 3/4 catches up, 100 %: {SILENT}"),
        (syncing(SILENT, percent=99.9), f"n joins prod: 3/4 catches up, 100 %: {SILENT}"),
        (syncing(SILENT, percent=40.0, idle=20.0), f"n joins prod: 3/4 catches up, 40 %: {SILENT}"),
    ],
)
def test_figures_never_replace_a_reason(seen, told):
    """Only while they move, they say enough."""
    assert str(describe_progress(seen)) == told
