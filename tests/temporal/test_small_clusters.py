"""A replacement may return a cluster to its size, even if that is below the default `min_voters` of 3."""

from __future__ import annotations

from support.fake_etcd.scenarios import failure, wait_for_stage


async def test_replacement_finishes_if_another_client_promotes_its_learner(make_scenario):
    """kubeadm does so."""
    scenario = make_scenario(2)
    replacement = await scenario.replace("etcd-2")
    await wait_for_stage(replacement, "sync")
    with scenario.cluster.lock:
        learner = scenario.added()
        scenario.start_learner()
        learner.match = scenario.cluster.index
        scenario.cluster.promote(learner.id)
    outcome = await replacement.result()
    assert outcome.voters == ("etcd-1", "etcd-9")
    assert "promote" not in outcome.attempts


async def test_replacement_keeps_its_old_member_if_another_voter_was_removed_meanwhile(make_scenario):
    """The removal would leave fewer voters than the replacement started with."""
    scenario = make_scenario(3)
    replacement = await scenario.replace("etcd-3")
    await wait_for_stage(replacement, "sync")
    with scenario.cluster.lock:
        scenario.cluster.remove(scenario.member("etcd-2").id)
    scenario.start_learner()
    code, outcome = await failure(replacement)
    assert code == "TooFewVoters"
    assert outcome.voters == ("etcd-1", "etcd-3", "etcd-9")
