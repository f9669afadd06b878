"""A cancellation that races with the completion of a change must not falsify its outcome."""

from __future__ import annotations

from support.harness.core import once
from support.harness.relay import Fault


def test_cancel_during_promote_response_reports_promoted(harness):
    """The promotion took effect, so the outcome is `promoted`, whether or not the workflow sees the cancellation."""
    cluster = harness.cluster()
    join = cluster.join(cluster.new_member())
    workflow_id = cluster.workflow_id(join.new)
    cluster.inject(Fault("MemberPromote", "pass", on_response=once(lambda: harness.cancel(workflow_id))))
    join.start_member()
    result = join.wait()
    assert result.code == 0, result
    assert result.json["outcome"] == "promoted", result
    assert harness.status(workflow_id) == "WORKFLOW_EXECUTION_STATUS_COMPLETED"
    assert cluster.roles()[result.json["member_id"]] == "voter"
