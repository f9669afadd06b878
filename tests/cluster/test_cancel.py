"""A cancel of a join, at every stage: by the command line, and by Temporal's own."""

from __future__ import annotations

import pytest
from blocked_joins import added, before_promote, cancel_on_request, in_preflight, queued, syncing

from support.harness.core import assert_exits_cleanly, eventually


@pytest.mark.parametrize("by", ["the command", "Temporal"])
@pytest.mark.parametrize("reach", [in_preflight, queued, added, syncing, before_promote])
def test_cancelled(harness, reach, by):
    """Nothing of it is left. The command waits until the rollback is done."""
    cluster = harness.cluster()
    before = cluster.roles()
    stage = reach(harness, cluster)
    new, workflow_id = stage.join.new, cluster.workflow_id(stage.join.new)
    if by == "Temporal":
        harness.cancel(workflow_id)
    else:
        end = harness.run("cancel", cluster.name, new.name, "--json")
        assert (end.code, end.json["outcome"]) == (0, "cancelled"), end
    end = stage.join.wait()
    assert (end.code, end.json["outcome"]) == (1, "cancelled"), end
    assert harness.status(workflow_id) == "WORKFLOW_EXECUTION_STATUS_CANCELED"
    assert cluster.counts() == stage.rolled_back
    if new.process:
        assert_exits_cleanly(new)
    if stage.ahead:
        harness.cancel(cluster.workflow_id(stage.ahead.new))
        stage.ahead.wait_for_exit()
    assert before == cluster.roles()


def test_cancelled_while_the_add_is_in_flight(harness):
    """No act is torn: it goes back once the add has ended, and knows the learner that it added."""
    cluster = harness.cluster()
    before, new = cluster.roles(), cluster.new_member()
    asked = cancel_on_request(harness, cluster, "MemberAdd", cluster.workflow_id(new))
    join = cluster.join(new)
    assert eventually(lambda: asked, "the add")[0].wait().code == 0
    end = join.wait()
    assert (end.code, end.json["outcome"]) == (1, "cancelled"), end
    assert (before, cluster.counts()) == (cluster.roles(), (1, 0, 1))
