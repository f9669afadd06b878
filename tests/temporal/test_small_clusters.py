"""A replacement may return a cluster to its size, even if that is below the default `min_voters` of 3."""

from __future__ import annotations

import pytest
from apply_scenarios import apply_failure, auto_start_members, start_apply, voters

from memberflow.membership.config.allow import Allow
from support.fake_etcd.scenarios import failure, url, wait_for_stage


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


@pytest.mark.parametrize("size", [1, 2])
async def test_apply_resumes_a_replacement_that_stopped_after_the_promotion(make_scenario, fake_worker, size):
    """The first run stops because its removal is forbidden for a moment."""
    scenario = make_scenario(size)
    allows = fake_worker[0].allows
    names = ["etcd-8", "etcd-9"][:size]
    promote = scenario.cluster.promote

    def promote_and_forbid_the_rest(member_id: str) -> None:
        promote(member_id)
        allows[scenario.name] = Allow(operations=("join",))

    scenario.cluster.promote = promote_and_forbid_the_rest
    auto_start_members(scenario)
    await apply_failure(await start_apply(scenario, *names, clients_updated=True))
    assert len(voters(scenario)) == size + 1
    scenario.cluster.promote = promote
    del allows[scenario.name]
    await (await start_apply(scenario, *names, clients_updated=True)).result()
    assert voters(scenario) == set(names)


async def test_apply_resumes_a_replacement_whose_learner_was_left_behind(make_scenario):
    scenario = make_scenario(2)
    scenario.cluster.add_learner((url("etcd-9"),))
    scenario.start_learner()
    await (await start_apply(scenario, "etcd-1", "etcd-9")).result()
    assert voters(scenario) == {"etcd-1", "etcd-9"}
