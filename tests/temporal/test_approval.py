"""A join that waits for a go-ahead before its promote, since another client may promote its member: kubeadm does."""

from __future__ import annotations

import asyncio

from memberflow.messages.requests import JoinRequest
from support.fake_etcd.scenarios import Scenario, assert_cancelled, until, url, view


async def held_join(made: Scenario):
    """Its member has caught up."""
    made.auto_start_learner()
    request = JoinRequest(cluster=made.name, name="etcd-9", peer_urls=(url("etcd-9"),), hold_before="promote")
    join = await made.start(request)

    async def is_held() -> bool:
        seen = await view(join)
        return seen.held and f"`memberflow resume {made.name} etcd-9`" in seen.waiting_for

    await until(is_held, "the hold")
    return join


async def test_its_time_does_not_run(make_scenario):
    """A person may come hours later."""
    made = make_scenario(3, change_timeout="4s")
    join = await held_join(made)
    await asyncio.sleep(5)  # longer than it may take
    assert made.applied == ["add"]
    await join.signal("resume", "alice")
    assert (await join.result()).outcome == "promoted"


async def test_another_client_promotes_its_member(make_scenario):
    """The join ends well, and sends no promote."""
    made = make_scenario(3)
    join = await held_join(made)
    made.cluster.promote(made.added().id)
    await join.signal("resume")
    end = await join.result()
    assert (end.outcome, end.verified, end.attempts) == ("promoted", True, {"add": 1})
    assert "the member was promoted, but not by this change" in end.warnings


async def test_a_cancel_takes_its_member_back(make_scenario):
    """As at any other time before the promote."""
    made = make_scenario(3)
    join = await held_join(made)
    await join.cancel()
    await assert_cancelled(join)
    assert made.applied == ["add", "remove"]
