"""A learner that does not answer is not promoted, however well its log matches."""

from __future__ import annotations

import re
import shutil

import pytest

from support.harness.core import eventually
from support.harness.relay import Fault


def hang(cluster, new):
    """From now on no Status of this member is answered; it lives."""
    cluster.relays[new.name].inject(Fault("Status", "lose", times=None))


def silent_for(harness, workflow_id, seconds):
    """The wait has found the learner silent for so long."""

    def waited():
        told = harness.heartbeat(workflow_id)
        elapsed = re.search(r'"elapsed": ?([\d.]+)', told)
        return "does not answer" in told and elapsed is not None and float(elapsed[1]) >= seconds

    eventually(waited, f"{seconds} s of silence", 60)


def test_a_learner_that_hangs_is_not_promoted(harness):
    """Only its own word counts, whatever the leader says of its log. One raft entry is to free it."""
    cluster = harness.cluster()
    new = cluster.new_member()
    hang(cluster, new)
    join = cluster.join(new)
    join.start_member()
    eventually(lambda: cluster.sent("Alarm"), "the nudge", 60)
    assert not cluster.sent("MemberPromote")
    cluster.clear_faults()
    end = join.wait()
    assert (end.code, end.json["outcome"], end.json["verified"]) == (0, "promoted", True), end


@pytest.mark.parametrize("trouble", ["frozen", "wiped"])
def test_a_learner_that_does_not_live_is_never_promoted(harness, trouble):
    """However well it was in sync before."""
    cluster = harness.cluster()
    new = cluster.new_member()
    join = cluster.join(new, "--hold-before", "promote")
    join.start_member()
    workflow_id = cluster.workflow_id(new)
    eventually(lambda: harness.held(workflow_id), "the join to be held")
    if trouble == "frozen":
        new.freeze()
    else:
        new.kill()
    if trouble == "wiped":
        shutil.rmtree(new.directory / "data")
        new.start(join.member_env())
    assert harness.run("resume", cluster.name, new.name).code == 0
    silent_for(harness, workflow_id, 4)
    assert not cluster.sent("MemberPromote")
    if trouble == "frozen":
        new.thaw()
        assert join.wait().json["outcome"] == "promoted"
    else:
        harness.cancel(workflow_id)
        assert join.wait().json["outcome"] == "cancelled"
        assert set(cluster.roles().values()) == {"voter"}
