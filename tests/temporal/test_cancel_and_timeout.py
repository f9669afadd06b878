"""A change whose time ends, or that is cancelled, at an awkward moment."""

from __future__ import annotations

import asyncio
from threading import Timer
from typing import Any

from temporalio.client import WorkflowExecutionStatus, WorkflowHandle

from memberflow.membership.etcd_errors import EtcdError, Kind
from memberflow.membership.policy import Policy
from memberflow.messages.outcomes import Outcome
from memberflow.messages.requests import RemoveRequest
from support.fake_etcd.cluster import FakeMember
from support.fake_etcd.faulty import FakeFault
from support.fake_etcd.scenarios import (
    LOOSE,
    Scenario,
    assert_cancelled,
    failure,
    is_queued,
    until,
    view,
    wait_for_stage,
    waiting_join,
)


async def refused_removal(made: Scenario, *dead: str) -> WorkflowHandle[Any, Outcome]:
    """The removal of etcd-5, once a call of it was refused, with these members down."""
    for name in dead:
        made.cluster.kill(made.member(name).id)
    removal = await made.start(RemoveRequest(cluster=made.name, member="etcd-5"))

    async def was_refused():
        return (await view(removal)).attempts

    await until(was_refused, "a refused removal")
    return removal


async def test_a_member_that_lives_again_is_asked_again(make_scenario):
    """Once a look shows that it is still there."""
    made = make_scenario(5, (FakeFault("remove", None, "connection refused"),))
    removal = await refused_removal(made, "etcd-4", "etcd-5")
    made.cluster.revive(made.member("etcd-5").id)
    error, _ = await failure(removal)
    assert (error, made.applied) == ("QuorumAtRisk", [])


async def test_a_clock_rang_while_the_promote_was_unknown(make_scenario):
    """The join of a replacement is in, so it took no longer than it may; the removal goes on."""
    made = make_scenario(3, **LOOSE, change_timeout="4s")
    made.auto_start_learner()
    promote = made.etcd.promote

    def lost(*args):
        promote(*args)
        made.etcd.unreachable.set()
        raise EtcdError(Kind.DeadlineExceeded, "Deadline Exceeded", "DEADLINE_EXCEEDED")

    made.etcd.promote = lost
    replace = await made.replace()
    await asyncio.to_thread(made.etcd.unreachable.wait)
    await asyncio.sleep(5)  # longer than it may take
    made.etcd.unreachable.clear()
    assert (await replace.result()).outcome == "replaced"
    assert made.applied == ["add", "promote", "remove"]


async def test_an_add_that_no_look_has_shown_yet(make_scenario):
    """The cluster is out of sight after the answer. Its learner belongs to the join all the same, and goes with it."""
    made = make_scenario(3, (FakeFault("add_learner", 1, "connection refused"),))

    def hide(_: FakeMember) -> None:
        made.etcd.unreachable.set()
        Timer(3, made.etcd.unreachable.clear).start()

    made.cluster.on_added = hide
    join = await waiting_join(made)
    await join.cancel()
    await assert_cancelled(join)
    assert made.applied == ["add", "remove"]


async def test_no_clock_runs_in_line(make_scenario):
    """A change never fails because another one runs; what is left of its time runs when its turn has come."""
    made = make_scenario(5, (FakeFault("remove", None, "connection refused"),), **LOOSE, change_timeout="6s")
    down = [made.member(name) for name in ("etcd-4", "etcd-5")]
    for member in down:
        made.cluster.kill(member.id)
    join = await made.join("etcd-6")
    await wait_for_stage(join, "add")
    made.policies[made.name] = Policy(**LOOSE)  # for the changes after it
    ahead = await made.start(RemoveRequest(cluster=made.name, member="etcd-5"))
    await wait_for_stage(ahead, "remove")
    made.cluster.revive(down[0].id)

    async def waits_in_line():
        return await is_queued(join)

    await until(waits_in_line, "the join to wait in line")
    await asyncio.sleep(7)  # longer than it has left
    assert await waits_in_line()
    made.etcd._faults = ()
    assert (await ahead.result()).outcome == "removed"
    assert (await failure(join))[0] == "ChangeTimeout"
    assert made.applied == ["remove", "add", "remove"]


async def test_somebody_promotes_what_a_cancelled_replacement_would_take_back(make_scenario):
    """The old one is removed and the new one is in: it is replaced, whatever was asked for meanwhile."""
    made = make_scenario(3, **LOOSE)
    made.cluster.kill(made.member("etcd-3").id)
    replace = await made.replace()
    await wait_for_stage(replace, "sync")
    new = made.added()
    with made.cluster.lock:
        made.cluster.start(new.id, "etcd-9")
        new.match, new.is_learner = made.cluster.index, False
    await replace.cancel()
    assert (await replace.result()).outcome == "replaced"
    assert (await replace.describe()).status is WorkflowExecutionStatus.COMPLETED
    assert made.applied == ["remove", "add"]
