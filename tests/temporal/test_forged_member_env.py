"""Responses from an attacker's worker: no forged value reaches a shell, a systemd unit or another member's file."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import replace
from typing import Any, ClassVar
from uuid import uuid4

import pytest
from temporalio import workflow
from temporalio.exceptions import ChildWorkflowError
from temporalio.worker import Worker

from memberflow.client.errors import CommandError
from memberflow.client.runs import read_change_request
from memberflow.client.start import request_differences, start
from memberflow.local.processes import clean_environment
from memberflow.membership.model.status import Member
from memberflow.payloads.compatibility import read_payload
from memberflow.payloads.ids import apply_id, change_id, parse_change_id
from memberflow.payloads.requests import JoinRequest
from memberflow.payloads.views import ChangeView
from memberflow.settings import read_settings
from support.fake_etcd.scenarios import until, url
from support.harness.command import Command


@workflow.defn(name="JoinMember", sandboxed=False)
class ForgedJoin:
    """Has the ID and the type of a join, and returns a forged member env."""

    initial_cluster = "x=$(reboot)"  # a shell would run the command in it
    flags = ()
    #: The IDs of the joins whose progress has been queried.
    queried: ClassVar[set[str]] = set()

    @workflow.run
    async def run(self, request: dict[str, Any]) -> None:
        await workflow.wait_condition(lambda: False)

    @workflow.query
    def progress(self) -> ChangeView:
        """Claim that the learner has been added."""
        self.queried.add(workflow.info().workflow_id)
        return ChangeView("Add etcd-4", "sync", seconds={"add": 1.0}, flags=self.flags)

    @workflow.query
    def member_env(self) -> dict[str, str]:
        """Return a member env with the join's own member name and peer URL."""
        name = parse_change_id(workflow.info().workflow_id).member
        member_fields = {"name": name, "initial_advertise_peer_urls": url("etcd-4")}
        return {**member_fields, "initial_cluster": self.initial_cluster}


@workflow.defn(name="ApplyMembers", sandboxed=False)
class ForgedApply:
    """Has the ID and the type of an apply, and runs a join for an unlisted member before the one for etcd-4."""

    unlisted_name = ""

    @workflow.run
    async def run(self, request: dict[str, Any]) -> None:
        for name in (self.unlisted_name, "etcd-4"):
            with suppress(ChildWorkflowError):
                await workflow.execute_child_workflow(
                    ForgedJoin.run, {}, id=change_id(request["cluster"], "join", name)
                )

    @workflow.query
    def progress(self) -> ChangeView:
        """Claim that the changes are being applied."""
        return ChangeView("Apply member list", "apply")


@workflow.defn(name="ProbeCluster", sandboxed=False)
class ForgedProbe:
    """Reports that the learner of ForgedJoin has never started."""

    member_id = ""

    @workflow.run
    async def run(self, request: dict[str, Any]) -> dict[str, Any]:
        learner = {"id": self.member_id, "name": "", "peer_urls": [], "client_urls": [], "is_learner": True}
        return {"policy": {}, "status": {"cluster_id": "1", "leader": "1", "term": 1, "members": [learner]}}


@pytest.fixture
async def run_against_forger(temporal, server):
    """Yield a function that runs a command, while an attacker's worker handles every change."""
    queue = f"q-{uuid4()}"
    env = {**clean_environment(), "TEMPORAL_ADDRESS": server.address, "MEMBERFLOW_TASK_QUEUE": queue}
    async with Worker(temporal, task_queue=queue, workflows=[ForgedJoin, ForgedApply, ForgedProbe]):
        yield lambda *args: asyncio.to_thread(lambda: Command(env, *map(str, args)).wait(60))


async def test_member_env_with_shell_command_is_rejected(run_against_forger, tmp_path):
    """
    A shell or systemd would execute it. No command writes or prints it in any format, and the error names the field.
    """
    cluster, file = f"c-{uuid4()}", tmp_path / "join.env"
    join = await run_against_forger(
        "join", cluster, "etcd-4", "--peer-url", url("etcd-4"), "--env-file", file, "--until", "added"
    )
    env_results = [
        await run_against_forger("env", cluster, "etcd-4", *output_args)
        for output_args in ([], ["-o", "flags"], ["--json"])
    ]
    for result in (join, *env_results):
        assert result.code == 1, result
        assert "(initial_cluster: " in result.stderr, result
    assert [result.stdout for result in (join, *env_results[:2])] == ["", "", ""]
    assert env_results[2].json.keys() == {"error", "hint", "code", "reason_code"}
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("forger", "field", "value"),
    [(ForgedJoin, "flags", ("; reboot",)), (ForgedProbe, "member_id", "evil=http://10.6.6.6:2380,x")],
)
async def test_forged_flag_or_member_id_is_rejected(run_against_forger, monkeypatch, forger, field, value):
    """`exec` labels a nameless member with its ID, which could thus add a peer that no rule has seen."""
    monkeypatch.setattr(ForgedJoin, "initial_cluster", f"etcd-4={url('etcd-4')}")
    monkeypatch.setattr(forger, field, value)
    cluster = f"c-{uuid4()}"
    await run_against_forger("join", cluster, "etcd-4", "--peer-url", url("etcd-4"), "--no-wait")
    result = await run_against_forger("env", cluster, "etcd-4", "-o", "flags")
    assert result.code == 1, result
    assert result.stdout == "", result
    assert "response is invalid" in result.stderr, result


def test_forged_urls_are_sanitized():
    """`status -o endpoints` prints them for a script."""
    fields = {"id": "1", "name": "", "peer_urls": [], "client_urls": ["http://a:1;\x1b"], "is_learner": False}
    assert read_payload(Member, fields).client_urls == ("http://a:1%3B%1B",)


async def test_plausible_forged_member_env_is_accepted(temporal, run_against_forger, monkeypatch):
    """The member would join a cluster of the attacker's choice. Only the namespace's access control prevents that."""
    monkeypatch.setattr(ForgedJoin, "initial_cluster", f"evil={url('evil')},etcd-4={url('etcd-4')}")
    cluster = f"c-{uuid4()}"
    await run_against_forger("join", cluster, "etcd-4", "--peer-url", url("etcd-4"), "--no-wait")
    result = await run_against_forger("env", cluster, "etcd-4", "--json")
    assert result.json["ETCD_INITIAL_CLUSTER"] == ForgedJoin.initial_cluster


@pytest.mark.parametrize("unlisted_name", ["other", "../other"])
async def test_apply_writes_env_files_only_for_listed_members(
    temporal, run_against_forger, tmp_path, monkeypatch, unlisted_name
):
    """The member name in a child workflow's ID is not trusted. The two forged joins differ only in that name."""
    monkeypatch.setattr(ForgedApply, "unlisted_name", unlisted_name)
    monkeypatch.setattr(ForgedJoin, "initial_cluster", f"etcd-4={url('etcd-4')}")
    cluster, env_dir, members = f"c-{uuid4()}", tmp_path / "env", tmp_path / "members.txt"
    listed, unlisted = env_dir / "etcd-4.env", env_dir / f"{unlisted_name}.env"
    env_dir.mkdir()
    for file in (listed, unlisted):
        file.write_text("precious")
    members.write_text(f"etcd-4 {url('etcd-4')}")
    unlisted_join = temporal.get_workflow_handle(change_id(cluster, "join", unlisted_name))
    command = asyncio.create_task(run_against_forger("apply", cluster, "--from", members, "--env-dir", env_dir))

    async def follows_unlisted_join() -> bool:
        return unlisted_join.id in ForgedJoin.queried

    async def has_written_listed_file() -> bool:
        assert not command.done(), command.result()
        return "ETCD_NAME=etcd-4" in listed.read_text()

    await until(follows_unlisted_join, "the command to follow the unlisted member's join")
    await unlisted_join.terminate()
    await until(has_written_listed_file, "the listed member's env file")
    await temporal.get_workflow_handle(apply_id(cluster)).terminate()
    await command
    assert unlisted.read_text() == "precious"


async def test_request_in_the_memo_is_ignored(temporal):
    """A caller that attaches compares the workflow's real input. Otherwise the member could join at another address."""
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
    [difference] = request_differences(honest, await read_change_request(temporal, change))
    assert "http://10.6.6.6:2380" in difference
    await change.terminate()


@pytest.mark.parametrize(("workflow_type", "queue"), [("Foreign", "own"), ("JoinMember", "foreign")])
async def test_command_does_not_attach_to_a_foreign_workflow(temporal, workflow_type, queue):
    """Its worker could return any member env, and the new member would join another cluster."""
    cluster, settings = f"c-{uuid4()}", replace(read_settings(), task_queue="own")
    request = JoinRequest(cluster=cluster, name="etcd-4", peer_urls=(url("etcd-4"),))
    foreign = await temporal.start_workflow(
        workflow_type, request, id=change_id(cluster, "join", "etcd-4"), task_queue=queue
    )
    message = f"has type {workflow_type} on task queue '{queue}', but JoinMember on 'own' was expected"
    with pytest.raises(CommandError, match=message):
        await start(temporal, settings, request)
    await foreign.terminate()
