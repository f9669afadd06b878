"""A cancel as the change ends anyway: how it ends stays true."""

from __future__ import annotations

from support.harness.lab import once
from support.harness.relay import Fault


def test_cancelled_as_the_promote_is_answered(lab):
    """Too late, whether the workflow's code hears of it or not: what took effect is not called cancelled."""
    cluster = lab.cluster()
    join = cluster.join(cluster.new_member())
    workflow_id = cluster.workflow_id(join.new)
    cluster.inject(Fault("MemberPromote", "pass", answered=once(lambda: lab.cancel(workflow_id))))
    join.start_member()
    end = join.wait()
    assert (end.code, end.answer["outcome"]) == (0, "promoted"), end
    assert lab.status(workflow_id) == "WORKFLOW_EXECUTION_STATUS_COMPLETED"
    assert cluster.roles()[end.answer["member_id"]] == "voter"
