"""A change that is blind, overtaken, or finds what somebody else did at an awkward moment."""

from __future__ import annotations

import asyncio

import pytest
from temporalio import activity

from memberflow.membership.etcd_errors import AUTH_ERRORS, EtcdError, Kind
from memberflow.messages.requests import RemoveRequest
from support.fake_etcd.faulty import FakeFault
from support.fake_etcd.scenarios import (
    LOOSE,
    after_status_check,
    assert_cancelled,
    failure,
    misconfigured,
    until,
    url,
    view,
    wait_for_member_env,
    wait_for_stage,
    wait_until_queued,
    waiting_join,
)

# ---- blind ----


async def test_the_quorum_is_lost_after_the_promote(make_scenario):
    """Silence is no failure: it is promoted and not verified, and the turn is free again."""
    made = make_scenario(2, **LOOSE)
    made.auto_start_learner()
    promote = made.cluster.promote

    def promoted(member_id):
        promote(member_id)
        made.cluster.kill(member_id)

    def then(_):
        if "promote" in made.applied:
            made.cluster.kill(made.member("etcd-2").id)

    made.cluster.promote = promoted
    after_status_check(made, then)
    join = await made.join()
    end = await join.result()
    assert (end.outcome, end.verified) == ("promoted", False)
    assert any("is not verified: cannot look" in warning for warning in end.warnings)


async def test_a_split_view_is_one_again(make_scenario):
    """The same command after a SplitView says so once more: the member still calls itself a learner."""
    made = make_scenario(3)

    def on_added(member):
        made.cluster.start(member.id, "etcd-9")
        made.cluster.misreporting_as_learner.add(member.id)

    made.cluster.on_added = on_added
    assert (await failure(await made.join()))[0] == "SplitView"
    assert (await failure(await made.join()))[0] == "SplitView"
    assert made.applied == ["add", "promote"]
    made.cluster.misreporting_as_learner.clear()
    assert (await (await made.join()).result()).outcome == "already-voter"


async def test_a_split_view_in_a_replacement(make_scenario):
    """Both halves stand, and it says nothing else."""
    made = make_scenario(3, **LOOSE)
    made.cluster.kill(made.member("etcd-3").id)

    def on_added(member):
        made.cluster.start(member.id, "etcd-9")
        made.cluster.misreporting_as_learner.add(member.id)

    made.cluster.on_added = on_added
    error, end = await failure(await made.replace())
    assert error == "SplitView"
    assert "not joined" not in end.reason


async def test_cancelled_without_the_right_to_remove(make_scenario):
    """Its learner stays, so it does not end as one that was taken back."""
    made = make_scenario(3)
    join = await made.join()
    await wait_for_stage(join, "sync")

    def remove(*_args, **_more):
        raise EtcdError(Kind.PermissionDenied, "etcdserver: permission denied")

    right, made.etcd.remove = made.etcd.remove, remove
    await join.cancel()
    error, end = await failure(join)
    assert (error, end.outcome) == ("PermissionDenied", "failed")
    assert "and it could not be taken back" in end.reason
    assert (made.applied, made.added().name) == (["add"], "")
    made.etcd.remove = right
    made.cluster.start(made.added().id, "etcd-9")
    end = await (await made.join()).result()
    assert (end.outcome, made.applied) == ("promoted", ["add", "promote"])


@pytest.mark.parametrize("error", AUTH_ERRORS)
async def test_each_refusal_of_the_caller_ends_an_act(make_scenario, error):
    """No waiting helps: the looks succeed, so etcd knows the caller, and refuses it."""
    made = make_scenario(3)

    def add(*_args, **_more):
        raise EtcdError(error, "etcdserver: refused")

    made.etcd.add_learner = add
    name, end = await failure(await made.join())
    assert (name, end.outcome, end.attempts) == (error.name, "failed", {"add": 1})


async def test_credentials_that_do_not_suffice_refuse_a_change_with_work_to_do(make_scenario):
    """Before its turn. A change whose effect is there succeeds all the same."""
    made = make_scenario(3)

    def refuse():
        raise EtcdError(Kind.PermissionDenied, "etcdserver: permission denied")

    made.etcd.check_access = refuse
    name, end = await failure(await made.join())
    assert (name, end.outcome, made.applied) == ("PermissionDenied", "refused", [])
    end = await (await made.join("etcd-3")).result()
    assert end.outcome == "already-voter"


# ---- whose ----


async def test_a_learner_that_an_unanswered_add_may_have_added(make_scenario):
    """It came after the look behind the barrier: the member that was sent the add may have had it until then."""
    made = make_scenario(3, (FakeFault("add_learner", 1, "recipient freezes"),), **LOOSE)
    join = await made.join()
    await wait_for_stage(join, "sync")
    assert not any("was not added by this change" in warning for warning in (await view(join)).warnings)
    await join.cancel()
    await assert_cancelled(join)
    assert (made.applied, len(made.cluster.members)) == (["add", "remove"], 3)


def blind_for(name, look):
    """A look that fails in this activity."""

    def looks(*args, **more):
        return misconfigured() if activity.info().activity_type == name else look(*args, **more)

    return looks


async def test_a_learner_left_behind_while_others_had_the_turn(make_scenario):
    """It is somebody else's. The join names the two commands for it, and waits until one was used."""
    made = make_scenario(3, **LOOSE)
    down = made.member("etcd-3")
    made.cluster.kill(down.id)
    join = await made.join()
    await wait_for_stage(join, "add")
    look, made.etcd.check_status = made.etcd.check_status, blind_for("wait_for_cluster", made.etcd.check_status)
    made.cluster.revive(down.id)
    other = await made.join("gone")
    await wait_for_member_env(other)
    left = made.added().id
    await other.terminate()
    made.auto_start_learner()
    made.etcd.check_status = look

    async def names_it():
        told = (await view(join)).waiting_for
        return f"`memberflow remove {made.name} {left}`" in told and "`memberflow join" in told

    await until(names_it, "the join to name the learner")
    assert (await (await made.start(RemoveRequest(cluster=made.name, member=left))).result()).outcome == "removed"
    assert ((await join.result()).outcome, made.applied) == ("promoted", ["add", "remove", "add", "promote"])


async def test_a_learner_whose_peer_url_was_mended_is_still_ours(make_scenario):
    """Its ID is what it is known by. It is not added again, and a cancel takes it back."""
    made = make_scenario(3)
    join = await waiting_join(made)
    made.added().peer_urls = (url("mended"),)
    await join.cancel()
    await assert_cancelled(join)
    assert made.applied == ["add", "remove"]


async def test_a_replacement_is_judged_again_with_its_turn(make_scenario):
    """The member ahead starts under the new name: nothing is removed for a join that can't happen."""
    made = make_scenario(4, **LOOSE)
    made.cluster.kill(made.member("etcd-3").id)
    ahead = await made.join("etcd-8")
    await wait_for_stage(ahead, "sync")
    replace = await made.replace(at=url("elsewhere"))
    await wait_for_stage(replace, "lock")
    made.cluster.start(made.added().id, "etcd-9")
    assert (await ahead.result()).outcome == "promoted"
    error, end = await failure(replace)
    assert (error, end.outcome, made.applied) == ("NameConflict", "refused", ["add", "promote"])


async def test_a_replacement_goes_on_after_a_run_that_did_nothing(make_scenario):
    """What the first run began with is remembered across one that was refused at its first look."""
    made = make_scenario(2, (FakeFault("remove", None, "connection refused"),))
    made.auto_start_learner()
    first = await made.replace("etcd-2")
    await wait_for_stage(first, "remove")
    await first.cancel()
    assert (await failure(first))[1].reason.startswith("new joined, old not removed")
    made.etcd._faults = (FakeFault("check_status", None, "fails"),)
    look, made.etcd.check_status = made.etcd.check_status, misconfigured
    assert (await failure(await made.replace("etcd-2")))[0] == "InvalidConfiguration"
    made.etcd._faults, made.etcd.check_status = (), look
    end = await (await made.replace("etcd-2")).result()
    assert (end.outcome, made.applied) == ("replaced", ["add", "promote", "remove"])


async def test_a_member_that_leaves_while_its_removal_is_in_line(make_scenario):
    """Another client was faster: the removal ends well, and names the member all the same."""
    made = make_scenario(4, **LOOSE)
    join = await waiting_join(made)
    removals = [
        await made.start(RemoveRequest(cluster=made.name, member=name, ignore_missing=True))
        for name in ("etcd-3", "etcd-4")
    ]
    for removal in removals:
        await wait_for_stage(removal, "lock")
    gone, left = made.member("etcd-3").id, made.member("etcd-4").id
    made.cluster.remove(gone)
    await join.cancel()
    ends = [await asyncio.wait_for(removal.result(), 30) for removal in removals]
    assert [(end.outcome, end.member_id) for end in ends] == [("already-removed", gone), ("removed", left)]


async def test_a_removal_that_comes_between_the_halves_of_a_replacement(make_scenario):
    """Three voters must stay, and there are three for a while. It is judged once it has the turn."""
    made = make_scenario(4)
    made.cluster.kill(made.member("etcd-4").id)
    replacement = await made.replace("etcd-4")
    await wait_for_stage(replacement, "sync")
    removal = await made.start(RemoveRequest(cluster=made.name, member="etcd-3"))
    await wait_until_queued(made, 1)
    made.cluster.start(made.added().id, "etcd-9")
    assert [(await change.result()).outcome for change in (replacement, removal)] == ["replaced", "removed"]
    assert (await failure(await made.start(RemoveRequest(cluster=made.name, member="etcd-2"))))[0] == "TooFewVoters"
