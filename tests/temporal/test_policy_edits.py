"""An edit of the policy applies to a change that is already waiting."""

from __future__ import annotations

from memberflow.membership.config.policy import Policy
from memberflow.membership.reasons.codes import Code
from support.fake_etcd.scenarios import until, url, view
from support.harness.executions import heartbeat_codes


async def test_join_stops_waiting_for_a_learner_that_is_added_to_known_learners(make_scenario):
    scenario = make_scenario(3)
    standby = scenario.cluster.add_learner((url("standby"),))
    scenario.cluster.start(standby.id, "standby")
    join = await scenario.join()

    async def is_polling():
        return Code.FOREIGN_LEARNER_PRESENT in heartbeat_codes(
            (await join.describe()).raw_description.pending_activities
        )

    await until(is_polling, "the wait for the learner slot")
    scenario.policies[scenario.name] = Policy(known_learners=("standby",))

    async def has_sent_add():
        return "add" in (await view(join)).attempts

    await until(has_sent_add, "the MemberAdd request")
    await join.terminate()  # the fake has room for only one learner
