"""A cancel as the change ends anyway: how it ends stays true."""

from __future__ import annotations

from support.harness.core import once
from support.harness.relay import Fault


def test_cancelled_as_the_promote_is_answered(harness):
    """Too late, whether the workflow's code hears of it or not: what took effect is not called cancelled."""
    cluster = harness.cluster()
    join = cluster.join(cluster.new_member())
    workflow_id = cluster.workflow_id(join.new)
    cluster.inject(Fault("MemberPromote", "pass", on_response=once(lambda: harness.cancel(workflow_id))))
    join.start_member()
    end = join.wait()
    assert (end.code, end.json["outcome"]) == (0, "promoted"), end
    assert harness.status(workflow_id) == "WORKFLOW_EXECUTION_STATUS_COMPLETED"
    assert cluster.roles()[end.json["member_id"]] == "voter"
