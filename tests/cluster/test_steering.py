"""A cancel of a join, at every stage: by the command line, and by Temporal's own."""

from __future__ import annotations

import pytest
from asked_midway import added, before_promote, cancelled_as_it_arrives, in_preflight, queued, syncing

from support.harness.lab import ends, eventually


@pytest.mark.parametrize("by", ["the command", "Temporal"])
@pytest.mark.parametrize("reach", [in_preflight, queued, added, syncing, before_promote])
def test_cancelled(lab, reach, by):
    """Nothing of it is left. The command waits until the rollback is done."""
    cluster = lab.cluster()
    before = cluster.roles()
    stage = reach(lab, cluster)
    new, workflow_id = stage.join.new, cluster.workflow_id(stage.join.new)
    if by == "Temporal":
        lab.cancel(workflow_id)
    else:
        end = lab.run("cancel", cluster.name, new.name, "--json")
        assert (end.code, end.answer["outcome"]) == (0, "cancelled"), end
    end = stage.join.wait()
    assert (end.code, end.answer["outcome"]) == (1, "cancelled"), end
    assert lab.status(workflow_id) == "WORKFLOW_EXECUTION_STATUS_CANCELED"
    assert cluster.counts() == stage.rolled_back
    if new.process:
        ends(new)
    if stage.ahead:
        lab.cancel(cluster.workflow_id(stage.ahead.new))
        stage.ahead.wait_quietly()
    assert before == cluster.roles()


def test_cancelled_while_the_add_is_in_flight(lab):
    """No act is torn: it goes back once the add has ended, and knows the learner that it added."""
    cluster = lab.cluster()
    before, new = cluster.roles(), cluster.new_member()
    asked = cancelled_as_it_arrives(lab, cluster, "MemberAdd", cluster.workflow_id(new))
    join = cluster.join(new)
    assert eventually(lambda: asked, "the add")[0].wait().code == 0
    end = join.wait()
    assert (end.code, end.answer["outcome"]) == (1, "cancelled"), end
    assert (before, cluster.counts()) == (cluster.roles(), (1, 0, 1))
