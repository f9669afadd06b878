"""Answers of a stranger's worker: no made-up value reaches a shell, a unit or a file of another member."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Any
from uuid import uuid4

import pytest
from temporalio import workflow
from temporalio.worker import Worker

from memberflow.client.errors import CommandError
from memberflow.client.start import request_differences, request_of, start
from memberflow.local.processes import clean_environment
from memberflow.messages.ids import change_id
from memberflow.messages.requests import JoinRequest
from memberflow.messages.views import ChangeView
from memberflow.settings import read_settings
from support.fake_etcd.scenarios import url
from support.harness.command import Command


@workflow.defn(name="JoinMember", sandboxed=False)
class Forger:
    """Has the ID and the type of a join, and gives out a handover of its own."""

    initial_cluster = "x=$(reboot)"  # a shell would run the command in it

    @workflow.run
    async def run(self, request: dict[str, Any]) -> None:
        """Never ends."""
        await workflow.wait_condition(lambda: False)

    @workflow.query
    def progress(self) -> ChangeView:
        """Its learner is added."""
        return ChangeView("etcd-4 joins", "sync", seconds={"add": 1.0})

    @workflow.query
    def member_env(self) -> dict[str, str]:
        """For the member of the join."""
        own = {"name": "etcd-4", "initial_advertise_peer_urls": url("etcd-4")}
        return {**own, "initial_cluster": self.initial_cluster}


@workflow.defn(name="ApplyMembers", sandboxed=False)
class ForgedApply:
    """Has the ID and the type of an apply, and names a member that is in nobody's list."""

    named = ""

    @workflow.run
    async def run(self, request: dict[str, Any]) -> None:
        """Never ends."""
        await workflow.wait_condition(lambda: False)

    @workflow.query
    def progress(self) -> dict[str, Any]:
        """The member is about to join."""
        step = {
            "operation": "join",
            "member": self.named,
            "what": "x",
            "workflow_id": f"memberflow:x:join:{self.named}",
        }
        return {"what": "x", "stage": "apply", "compared": True, "running": step, "left": [step]}


@pytest.fixture
async def forged(temporal, server):
    """Runs commands where a stranger's worker answers for every change."""
    queue = f"q-{uuid4()}"
    env = {**clean_environment(), "TEMPORAL_ADDRESS": server.address, "MEMBERFLOW_TASK_QUEUE": queue}
    async with Worker(temporal, task_queue=queue, workflows=[Forger, ForgedApply]):
        yield lambda *args: asyncio.to_thread(lambda: Command(env, *map(str, args)).wait(60))


async def test_a_command_in_a_handover(forged, tmp_path):
    """A shell or systemd would run it. So no command writes or prints it, in whatever form, and the error names it."""
    cluster, file = f"c-{uuid4()}", tmp_path / "join.env"
    join = await forged("join", cluster, "etcd-4", "--peer-url", url("etcd-4"), "--env-file", file)
    asked = [await forged("env", cluster, "etcd-4", *form) for form in ([], ["-o", "flags"], ["--json"])]
    for end in (join, *asked):
        assert (end.code, "(initial_cluster: " in end.stderr) == (1, True), end
    assert [end.stdout for end in (join, *asked[:2])] == ["", "", ""]
    assert asked[2].json.keys() == {"error", "hint", "code"}
    assert list(tmp_path.iterdir()) == []


async def test_a_plausible_handover_is_believed(temporal, forged, monkeypatch):
    """Its member would join a cluster of the stranger's choice. Only the rights in the namespace are against that."""
    monkeypatch.setattr(Forger, "initial_cluster", f"evil={url('evil')},etcd-4={url('etcd-4')}")
    cluster = f"c-{uuid4()}"
    await forged("join", cluster, "etcd-4", "--peer-url", url("etcd-4"), "--no-wait")
    given = await forged("env", cluster, "etcd-4", "--json")
    assert given.json["ETCD_INITIAL_CLUSTER"] == Forger.initial_cluster


@pytest.mark.parametrize("named", ["other", "../other"])
async def test_an_apply_leaves_other_files_alone(temporal, forged, tmp_path, monkeypatch, named):
    """It writes files for the members of its own list, whatever an answer says."""
    cluster = f"c-{uuid4()}"
    await temporal.start_workflow("JoinMember", {}, id=change_id(cluster, "join", named), task_queue="nobody")
    monkeypatch.setattr(ForgedApply, "named", named)
    folder, members = tmp_path / "handovers", tmp_path / "members.txt"
    folder.mkdir()
    for file in (folder / "other.env", tmp_path / "other.env"):
        file.write_text("precious")
    members.write_text(f"etcd-4 {url('etcd-4')}")
    end = await forged("apply", cluster, "--from", members, "--env-dir", folder, "--timeout", "2s")
    assert end.code == 4, end
    assert [file.read_text() for file in (folder / "other.env", tmp_path / "other.env")] == ["precious", "precious"]


async def test_a_request_in_the_memo(temporal):
    """A caller who attaches to a change compares its real request: its member would join at another address."""
    cluster = f"c-{uuid4()}"
    honest = JoinRequest(cluster=cluster, name="etcd-4", peer_urls=(url("etcd-4"),))
    evil = JoinRequest(cluster=cluster, name="etcd-4", peer_urls=("http://10.6.6.6:2380",))
    change = await temporal.start_workflow(
        "JoinMember",
        evil,
        id=change_id(cluster, "join", "etcd-4"),
        task_queue=f"nobody-{uuid4()}",
        memo={"request": honest.model_dump(mode="json")},
    )
    [difference] = request_differences(honest, await request_of(temporal, change))
    assert "http://10.6.6.6:2380" in difference
    await change.terminate()


@pytest.mark.parametrize(("kind", "queue"), [("Stranger", "own"), ("JoinMember", "strangers")])
async def test_no_command_attaches_to_a_stranger(temporal, kind, queue):
    """Its own worker could answer with any handover, and the new member would join another cluster."""
    cluster, settings = f"c-{uuid4()}", replace(read_settings(), task_queue="own")
    request = JoinRequest(cluster=cluster, name="etcd-4", peer_urls=(url("etcd-4"),))
    stranger = await temporal.start_workflow(kind, request, id=change_id(cluster, "join", "etcd-4"), task_queue=queue)
    with pytest.raises(CommandError, match=f"is a {kind} on the task queue '{queue}', and not a JoinMember on 'own'"):
        await start(temporal, settings, request)
    await stranger.terminate()
