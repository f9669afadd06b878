"""Cancelling a join at every stage, with `memberflow cancel` and with the Temporal CLI."""

from __future__ import annotations

import pytest
from blocked_joins import added, before_promote, cancel_on_request, in_preflight, queued, syncing

from support.harness.core import assert_exits_cleanly, eventually


@pytest.mark.parametrize("client", ["memberflow", "Temporal"])
@pytest.mark.parametrize("block_join", [in_preflight, queued, added, syncing, before_promote])
def test_cancel_rolls_back_join(harness, block_join, client):
    """The membership is unchanged afterward, and the command waits for the rollback to finish."""
    cluster = harness.cluster()
    before = cluster.roles()
    blocked = block_join(harness, cluster)
    new, workflow_id = blocked.join.new, cluster.workflow_id(blocked.join.new)
    if client == "Temporal":
        harness.cancel(workflow_id)
    else:
        result = harness.run("cancel", cluster.name, new.name, "--json")
        assert result.code == 0, result
        assert result.json["outcome"] == "cancelled", result
    result = blocked.join.wait()
    assert result.code == 1, result
    assert result.json["outcome"] == "cancelled", result
    assert harness.status(workflow_id) == "WORKFLOW_EXECUTION_STATUS_CANCELED"
    assert cluster.counts() == blocked.rolled_back
    if new.process:
        assert_exits_cleanly(new)
    if blocked.ahead:
        harness.cancel(cluster.workflow_id(blocked.ahead.new))
        blocked.ahead.wait_for_exit()
    assert before == cluster.roles()


def test_cancel_during_member_add_removes_the_learner(harness):
    """A mutation is never interrupted: the rollback starts after MemberAdd returns, so it knows the learner's ID."""
    cluster = harness.cluster()
    before, new = cluster.roles(), cluster.new_member()
    cancel_commands = cancel_on_request(harness, cluster, "MemberAdd", cluster.workflow_id(new))
    join = cluster.join(new)
    assert eventually(lambda: cancel_commands, "the MemberAdd request")[0].wait().code == 0
    result = join.wait()
    assert result.code == 1, result
    assert result.json["outcome"] == "cancelled", result
    assert before == cluster.roles()
    assert cluster.counts() == (1, 0, 1)
