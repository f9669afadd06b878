"""A learner that does not answer is not promoted, however well its log matches."""

from __future__ import annotations

import re
import shutil

import pytest

from support.harness.lab import eventually
from support.harness.relay import Fault


def hang(cluster, new):
    """From now on no Status of this member is answered; it lives."""
    cluster.relays[new.name].inject(Fault("Status", "lose", times=None))


def silent_for(lab, workflow_id, seconds):
    """The wait has found the learner silent for so long."""

    def waited():
        told = lab.heartbeat(workflow_id)
        elapsed = re.search(r'"elapsed": ?([\d.]+)', told)
        return "does not answer" in told and elapsed is not None and float(elapsed[1]) >= seconds

    eventually(waited, f"{seconds} s of silence", 60)


def test_a_learner_that_hangs_is_not_promoted(lab):
    """Only its own word counts, whatever the leader says of its log. One raft entry is to free it."""
    cluster = lab.cluster()
    new = cluster.new_member()
    hang(cluster, new)
    join = cluster.join(new)
    join.start_member()
    eventually(lambda: cluster.sent("Alarm"), "the nudge", 60)
    assert not cluster.sent("MemberPromote")
    cluster.mend()
    end = join.wait()
    assert (end.code, end.answer["outcome"], end.answer["verified"]) == (0, "promoted", True), end


@pytest.mark.parametrize("trouble", ["frozen", "wiped"])
def test_a_learner_that_does_not_live_is_never_promoted(lab, trouble):
    """However well it was in sync before."""
    cluster = lab.cluster()
    new = cluster.new_member()
    join = cluster.join(new, "--hold-before", "promote")
    join.start_member()
    workflow_id = cluster.workflow_id(new)
    eventually(lambda: lab.held(workflow_id), "the join to be held")
    if trouble == "frozen":
        new.freeze()
    else:
        new.kill()
    if trouble == "wiped":
        shutil.rmtree(new.folder / "data")
        new.start(join.member_env())
    assert lab.run("resume", cluster.name, new.name).code == 0
    silent_for(lab, workflow_id, 4)
    assert not cluster.sent("MemberPromote")
    if trouble == "frozen":
        new.thaw()
        assert join.wait().answer["outcome"] == "promoted"
    else:
        lab.cancel(workflow_id)
        assert join.wait().answer["outcome"] == "cancelled"
        assert set(cluster.roles().values()) == {"voter"}
