"""The timeouts of a change. Most are enforced by the wait activities, whose clock runs 15 times faster here."""

from __future__ import annotations

from memberflow.payloads.requests import JoinRequest
from support.fake_etcd.scenarios import failure, url

DELETE_DATA = (
    "if etcd-9 was started, back up and delete its data directory before it joins again, unless that etcd serves "
    "another cluster you need or is a voter that `memberflow status` still lists under another address. "
)


async def test_start_timeout_rolls_back(make_scenario):
    """The timeout counts from the add."""
    scenario = make_scenario(3, start_timeout="15s")
    code, outcome = await failure(await scenario.join())
    assert code == "StartTimeout"
    assert outcome.outcome == "rolled-back"
    assert "did not start within start_timeout (15s)" in outcome.reason
    assert scenario.applied == ["add", "remove"]


async def test_change_timeout_rolls_back(make_scenario):
    """The learner has started but never responds. A workflow timer ends the wait, so this timeout is in real time."""
    scenario = make_scenario(3, change_timeout="3s")
    scenario.cluster.on_added = lambda member: setattr(member, "name", "etcd-9")
    code, outcome = await failure(await scenario.join())
    assert code == "ChangeTimeout"
    assert outcome.outcome == "rolled-back"
    assert "exceeded change_timeout (the learner is unresponsive" in outcome.reason
    assert outcome.hint.startswith(DELETE_DATA), outcome
    assert outcome.hint.endswith(f"{url('etcd-9')}`"), outcome
    assert 3 <= outcome.seconds["total"] < 30
    assert scenario.applied == ["add", "remove"]


async def test_change_timeout_counts_while_a_foreign_learner_holds_the_slot(make_scenario):
    """The join fails without changing the cluster."""
    scenario = make_scenario(3, change_timeout="3s")
    scenario.cluster.add_learner((url("foreign"),))
    code, outcome = await failure(await scenario.join())
    assert code == "ChangeTimeout"
    assert outcome.outcome == "failed"
    assert scenario.applied == ["add"]
    assert "data directory" not in outcome.hint


async def test_stall_timeout_rolls_back(make_scenario):
    """The learner's progress is observable, and there is none."""
    scenario = make_scenario(3, stall_timeout="15s")

    def on_added(member):
        scenario.cluster.start(member.id, "etcd-9")
        scenario.cluster.sync = lambda: setattr(member, "match", 10)

    scenario.cluster.on_added = on_added
    code, outcome = await failure(await scenario.join())
    assert code == "StallTimeout"
    assert outcome.outcome == "rolled-back"
    assert "no progress for" in outcome.reason
    assert outcome.hint.startswith(DELETE_DATA)
    assert scenario.applied == ["add", "remove"]


async def test_stall_timeout_covers_disconnected_peers(make_scenario):
    """The learner has caught up, but a port stays closed. The join must not hold the lock for two hours."""
    scenario = make_scenario(3, stall_timeout="15s")
    others = [member_id for member_id in scenario.cluster.members if member_id != scenario.cluster.leader]

    def on_added(member):
        scenario.cluster.start(member.id, "etcd-9")
        pairs = {(member.id, other) for other in others}
        scenario.cluster.disconnected = pairs | {(other, new) for new, other in pairs}

    scenario.cluster.on_added = on_added
    code, outcome = await failure(await scenario.join())
    assert code == "StallTimeout"
    assert outcome.outcome == "rolled-back"
    assert "etcd-9 cannot reach each other (open port 2380 between" in outcome.reason
    assert scenario.applied == ["add", "remove"]


async def test_foreign_learner_timeout_names_the_learner_and_leaves_it(make_scenario):
    scenario = make_scenario(3, foreign_learner_timeout="15s")
    scenario.cluster.add_learner((url("foreign"),))
    code, outcome = await failure(await scenario.join())
    assert code == "ForeignLearnerTimeout"
    assert outcome.outcome == "failed"
    assert scenario.applied == ["add"]
    assert url("foreign") in outcome.reason
    assert f"remove it with `memberflow remove {scenario.name} {scenario.added().id}`" in outcome.reason


async def test_exec_is_not_told_to_delete_the_data_that_it_renames_itself(make_scenario):
    """It tries again after a timeout, so a person who follows the advice would delete the next attempt's data."""
    scenario = make_scenario(3, start_timeout="15s")
    request = JoinRequest(cluster=scenario.name, name="etcd-9", peer_urls=(url("etcd-9"),), from_exec=True)
    _, outcome = await failure(await scenario.start(request))
    assert outcome.outcome == "rolled-back", outcome
    assert "delete its data" not in outcome.hint, outcome
