"""What a change knows of those before it: which cluster it was, who was removed, and whose name was used again."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from datetime import timedelta
from typing import Any

import pytest
from temporalio.client import WorkflowExecutionStatus, WorkflowFailureError
from temporalio.service import RPCError, RPCStatusCode

from activities import past_changes, preflight
from memberflow.client import changes
from memberflow.client.change_status import read_pending_wait
from memberflow.client.runs import Run, describe_run
from memberflow.messages.ids import change_id
from memberflow.messages.outcomes import Outcome
from memberflow.messages.requests import RemoveRequest, ReplaceRequest
from support.fake_etcd.faulty import FakeFault
from support.fake_etcd.scenarios import (
    LOOSE,
    Scenario,
    assert_cancelled,
    failure,
    until,
    url,
    view,
    wait_for_stage,
    waiting_join,
)


async def removal(made: Scenario, member: str):
    return await made.start(RemoveRequest(cluster=made.name, member=member))


async def remembered(made: Scenario, handle) -> None:
    """Waits until Temporal lists a change as completed: what it lists lags behind."""

    async def listed() -> bool:
        query = f"WorkflowId = '{handle.id}' AND RunId = '{handle.result_run_id or handle.first_execution_run_id}'"
        return any([r.status is WorkflowExecutionStatus.COMPLETED async for r in made.client.list_workflows(query)])

    await until(listed, "the change in the list")


async def test_a_replacement_asks_a_new_member_that_votes_already(make_scenario):
    """That the old one has left confirms nothing of the new one, which may have lost its disk."""
    made = make_scenario(5, **LOOSE)
    old, new = made.member("etcd-3"), made.member("etcd-4")
    new.name = "etcd-3"
    made.cluster.kill(old.id)
    made.cluster.kill(new.id)
    replacement = ReplaceRequest(cluster=made.name, old=old.id, name="etcd-3", peer_urls=new.peer_urls)
    end = await (await made.start(replacement)).result()
    assert (end.outcome, end.verified, made.applied) == ("replaced", False, ["remove"]), end


async def test_a_voter_that_says_nothing_is_not_verified(make_scenario):
    """It may have lost its disk: the outcome says so, and how it is replaced, by its ID; nothing is handed over."""
    made = make_scenario(3)
    silent = made.member("etcd-3")
    join = await made.join("etcd-3")
    well = await join.result()
    assert (well.outcome, well.verified, well.warnings) == ("already-voter", True, ())
    assert await join.query("member_env")
    made.cluster.kill(silent.id)
    join = await made.join("etcd-3")
    end = await join.result()
    assert (end.outcome, end.verified) == ("already-voter", False)
    assert await join.query("member_env") is None
    [told] = [warning for warning in end.warnings if "does not answer" in warning]
    assert f"memberflow replace {made.name} {silent.id} etcd-3 --peer-url http://etcd-3:2380" in told
    assert "learner" not in told


async def test_a_removal_by_a_name_that_was_used_again(make_scenario):
    """A mistyped name is noticed, a removed member counts as removed, and a new member of its name stays."""
    made = make_scenario(4, **LOOSE)
    error, slip = await failure(await removal(made, "ectd-4"))
    assert (error, slip.outcome, slip.hint) == ("MemberNotFound", "refused", "did you mean etcd-4?")
    gone = made.member("etcd-4").id
    first = await removal(made, "etcd-4")
    assert (await first.result()).outcome == "removed"
    await remembered(made, first)
    again = await removal(made, "etcd-4")
    end = await again.result()
    assert (end.outcome, end.verified, end.member_id) == ("already-removed", None, gone)
    await remembered(made, again)
    made.auto_start_learner_as("etcd-4")
    assert (await (await made.join("etcd-4", at="http://etcd-4b:2380")).result()).outcome == "promoted"
    error, refused = await failure(await removal(made, "etcd-4"))
    assert (error, refused.outcome) == ("NameReused", "refused")
    new = made.member("etcd-4").id
    assert new in refused.hint
    last = await removal(made, str(int(new, 16)))
    assert (await last.result()).outcome == "removed"
    await remembered(made, last)
    assert (await (await removal(made, str(int(new, 16)))).result()).outcome == "already-removed"


async def nothing(*_: Any, **__: Any) -> AsyncGenerator[Run]:
    """The list of a Temporal whose index is being built: it answers, and lacks everything new."""
    for run in ():
        yield run


async def test_a_late_list_hides_neither_the_last_change_nor_an_open_one(make_scenario, monkeypatch):
    """Temporal knows both by their IDs."""
    made = make_scenario(4, **LOOSE)
    assert (await (await removal(made, "etcd-4")).result()).outcome == "removed"
    monkeypatch.setattr(past_changes, "list_runs", nothing)
    monkeypatch.setattr(changes, "list_runs", nothing)
    assert (await (await removal(made, "etcd-4")).result()).outcome == "already-removed"
    join = await waiting_join(made)
    found, problem = await changes.open_changes(made.client, made.name)
    assert ([seen.run.workflow_id for seen in found], problem) == ([join.id], "")


async def test_a_late_list_proves_of_no_voter_that_it_stays(make_scenario, monkeypatch):
    """The replacement that has the turn is known by its ID. Others may wait behind it, and the join says so."""
    made = make_scenario(3, **LOOSE)
    monkeypatch.setattr(changes, "list_runs", nothing)
    replacement = await made.replace("etcd-3")
    await wait_for_stage(replacement, "sync")
    leaving, staying = made.member("etcd-3"), made.member("etcd-2")
    error, _ = await failure(await made.join("etcd-3", at=leaving.peer_urls[0]))
    assert error == "BeingRemoved"
    end = await (await made.join("etcd-2", at=staying.peer_urls[0])).result()
    assert end.outcome == "already-voter"
    assert "whether a replacement is about to remove it" in "".join(end.warnings)


def away(*_: Any, **__: Any) -> AsyncGenerator[Run]:
    """The list of a Temporal that has lost the database of this list."""
    raise RPCError("no connection", RPCStatusCode.UNAVAILABLE, b"")


@pytest.mark.parametrize(("listed", "cause"), [(nothing, "no full answer within 3 s"), (away, "no connection")])
async def test_a_name_waits_for_the_list_and_an_id_does_not(make_scenario, monkeypatch, listed, cause):
    """The same command may have removed another member of that name. The reason has the command with the ID."""
    made = make_scenario(4, **LOOSE)
    monkeypatch.setattr(past_changes, "list_runs", listed)
    by_name = await removal(made, "etcd-4")
    gone = made.member("etcd-4").id

    async def told() -> str:
        _, reason = await read_pending_wait(made.client, await describe_run(made.client, by_name))
        return reason

    reason = await until(told, "the reason of the wait")
    assert cause in reason
    assert reason.endswith(f"`memberflow remove {made.name} {gone}`")
    await by_name.cancel()
    await assert_cancelled(by_name)
    assert (await (await removal(made, gone)).result()).outcome == "removed"


async def test_a_new_member_of_an_old_name_stays_while_temporal_is_silent(make_scenario, monkeypatch):
    """Whether the name was used again is asked until there is an answer."""
    made = make_scenario(4, **LOOSE)
    first = await removal(made, "etcd-4")
    assert (await first.result()).outcome == "removed"
    await remembered(made, first)
    made.auto_start_learner_as("etcd-4")
    assert (await (await made.join("etcd-4", at="http://etcd-4b:2380")).result()).outcome == "promoted"
    asked, earlier_runs = [], past_changes.earlier_runs

    async def silent_at_first(*args: Any) -> past_changes.EarlierRuns:
        asked.append(args)
        if len(asked) == 1:
            raise TimeoutError
        return await earlier_runs(*args)

    monkeypatch.setattr(past_changes, "earlier_runs", silent_at_first)
    error, _ = await failure(await removal(made, "etcd-4"))
    assert (error, len(asked), made.applied[-1]) == ("NameReused", 2, "promote")
    monkeypatch.setattr(preflight, "REMOVAL_RERUN_WINDOW", timedelta())  # a day later, it is a new wish
    assert (await (await removal(made, "etcd-4")).result()).outcome == "removed"


async def test_a_member_that_others_joined_since_a_repeated_removal(make_scenario, monkeypatch):
    """The removal itself is long ago, and its repetition is not. So the name means another member by now."""
    made = make_scenario(4, **LOOSE)
    first = await removal(made, "etcd-4")
    assert (await first.result()).outcome == "removed"
    again = await removal(made, "etcd-4")
    assert (await again.result()).outcome == "already-removed"
    await remembered(made, again)
    new = made.cluster.add_learner(("http://etcd-4b:2380",)).id
    made.cluster.start(new, "etcd-4")
    made.cluster.sync()
    made.cluster.sync()
    made.cluster.promote(new)
    monkeypatch.setattr(past_changes, "_is_within", lambda run, _: run.run_id != first.first_execution_run_id)
    assert (await failure(await removal(made, "etcd-4")))[0] == "NameReused"


async def test_a_member_that_others_removed_is_not_one_of_ours(make_scenario):
    """A change was about to remove it, and was cancelled before."""
    made = make_scenario(4, (FakeFault("remove", None, "connection refused"),), **LOOSE)
    removing = await removal(made, "etcd-4")

    async def was_refused() -> int:
        return (await view(removing)).attempts.get("remove", 0)

    await until(was_refused, "a refused removal")
    await removing.cancel()
    await assert_cancelled(removing)
    made.cluster.remove(made.member("etcd-4").id)
    error, _ = await failure(await removal(made, "etcd-4"))
    assert error == "MemberNotFound"


async def test_another_cluster_under_the_name(make_scenario, fake_worker):
    """A fresh etcd on the port of the last endpoint is refused, until an operator says that this is the cluster now."""
    made = make_scenario(3)
    before = await made.join("etcd-3")
    assert (await before.result()).cluster_id == made.cluster.cluster_id
    await remembered(made, before)
    made.cluster.cluster_id = "beef"
    error, end = await failure(await made.join("etcd-9"))
    assert (error, end.outcome) == ("WrongCluster", "refused")
    assert 'write cluster_id = "beef"' in end.hint
    assert made.applied == []
    clusters, _ = fake_worker
    assert clusters.seen.get(made.name) != "beef", "the cluster that really has this ID would be refused"
    clusters.cluster_ids[made.name] = "beef"
    assert (await (await made.join("etcd-3")).result()).outcome == "already-voter"


async def replace_of_a_voter(made: Scenario, memo: dict[str, Any]):
    """A replace between its halves: the new member is a voter too."""
    request = ReplaceRequest(cluster=made.name, old=made.member("etcd-1").id, name="etcd-3", peer_urls=(url("etcd-3"),))
    workflow_id = change_id(made.name, "replace", "etcd-3")
    return await made.client.start_workflow(
        "ReplaceMember", request, id=workflow_id, task_queue=made.queue, memo=memo, result_type=Outcome
    )


async def test_a_caller_cannot_write_what_a_change_remembers(make_scenario):
    """A change with such a memo is refused, and none of it is believed by the next one."""
    made = make_scenario(3, min_voters=3)
    forged = await replace_of_a_voter(made, {"member_env": [made.member("etcd-1").id, 1, -1]})
    with pytest.raises(WorkflowFailureError) as failed:
        await forged.result()
    assert failed.value.cause.type == "InvalidRequest"

    async def listed() -> bool:
        return any([run async for run in made.client.list_workflows(f"WorkflowId = '{forged.id}'")])

    await until(listed, "the forged change in the list")
    error, _ = await failure(await replace_of_a_voter(made, {}))
    assert (error, made.applied) == ("TooFewVoters", [])


async def test_half_a_replacement_goes_on(make_scenario):
    """The dead member was removed, and the new one never started. Once more, it joins, and nothing is removed."""
    made = make_scenario(3, start_timeout="15s", **LOOSE)
    old = made.member("etcd-3").id
    made.cluster.kill(old)
    first = await made.replace()
    error, end = await failure(first)
    assert (error, end.leaving) == ("StartTimeout", {"etcd-3": old})
    assert end.reason.startswith("old removed, new not joined")

    async def listed() -> bool:
        query = f"WorkflowId = '{first.id}' AND CloseTime IS NOT NULL"
        return any([run async for run in made.client.list_workflows(query)])

    await until(listed, "the first run in the list")
    made.auto_start_learner()
    assert (await (await made.replace()).result()).outcome == "replaced"
    assert made.applied == ["remove", "add", "remove", "add", "promote"]
