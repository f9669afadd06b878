"""What a change's commands answer: early returns, refusals that name a difference, and questions that stay open."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import time
from datetime import timedelta
from pathlib import Path

import grpc
import pytest
from rejecting_proxy import rejecting_proxy

from memberflow.client import follow
from memberflow.client.connect import connect
from memberflow.client.follow import poll_interval
from memberflow.settings import Settings
from support.harness.core import eventually, follower


def test_a_member_that_votes_already_is_not_to_be_started(harness):
    """The handover stays known for a reboot, and is not printed as something to do."""
    cluster = harness.cluster()
    voter = cluster.members[0]
    end = harness.run("join", cluster.name, voter.name, "--peer-url", voter.peer_url)
    assert (end.code, end.stdout.startswith(f"{voter.name} votes in {cluster.name} already")) == (0, True), end
    assert "memberflow env" not in end.stderr


def test_a_voter_that_may_have_lost_its_data_gets_no_file(harness, tmp_path):
    """The file stays as it is, with a reason, until the voter is verified; `env` has nothing for it, either."""
    cluster = harness.cluster()
    voter, file = follower(cluster), tmp_path / "join.env"
    asked = (
        "join",
        cluster.name,
        voter.name,
        "--peer-url",
        voter.peer_url,
        "--until",
        "added",
        "--env-file",
        str(file),
    )
    voter.kill()
    file.write_text("ETCD_NAME=before\n")
    end = harness.run(*asked, "--json")
    assert (end.code, end.json["outcome"], end.json["verified"]) == (0, "already-voter", False), end
    assert (file.read_text(), f"{file} is left as it is" in end.stderr) == ("ETCD_NAME=before\n", True), end
    env = harness.run("env", cluster.name, voter.name)
    assert (env.code, env.stdout, "could not be verified" in env.stderr) == (1, "", True), env
    cluster.revive(voter)
    end = harness.run(*asked, "--json")
    assert (end.code, f"ETCD_NAME={voter.name}\n" in file.read_text()) == (0, True), end


def test_a_different_request_is_told_by_its_difference(harness):
    """Exit 2, and what differs; not what is equal."""
    cluster = harness.cluster()
    new = cluster.new_member()
    cluster.join(new).member_env()
    end = harness.run("join", cluster.name, new.name, "--peer-url", new.peer_url, "--peer-url", "http://a:1", "--json")
    assert (end.code, f"peer_urls: {new.peer_url} (yours: " in end.json["error"]) == (2, True), end


def test_who_cancelled_is_in_the_outcome_and_in_the_list(harness):
    """For whoever comes back to it."""
    cluster = harness.cluster()
    join = cluster.join(cluster.new_member())
    join.member_env()
    end = harness.run("cancel", cluster.name, join.new.name, "--requested-by", "dora", "--json")
    assert (end.code, "dora" in end.json["reason"]) == (0, True), end
    row = eventually(lambda: _cancelled(harness, cluster), "the cancel to be visible")
    assert "dora" in row["reason"]


def _cancelled(harness, cluster):
    [row] = harness.run("changes", cluster.name, "--limit", "1", "--json").json["changes"]
    return row if row["outcome"] == "cancelled" else None


def test_a_question_is_deleted_after_its_answer(harness):
    """The list in Temporal's UI is for changes. Temporal drops the row of a deleted workflow half a minute later."""
    cluster = harness.cluster()
    harness.write_clusters_file()
    with rejecting_proxy(harness.server.address) as (address, calls):
        env = {**harness.env, "TEMPORAL_ADDRESS": address}
        assert harness.run("status", cluster.name, env=env).code == 0
        assert harness.run("doctor", env=env).code == 0
        assert harness.run("remove", cluster.name, cluster.members[0].name, "--dry-run", env=env).code == 5
        assert harness.run("status", "unknown", env=env).code == 2
    assert calls["StartWorkflowExecution"] == calls["DeleteWorkflowExecution"] == 4, calls


def test_questions_that_stay_open_fail_alone(harness):
    """Without the list of workflows or the right to describe a task queue, commands say what is missing."""
    cluster = harness.cluster()
    refused = {"ListWorkflowExecutions": grpc.StatusCode.UNAVAILABLE}
    refused["DescribeTaskQueue"] = grpc.StatusCode.PERMISSION_DENIED
    with rejecting_proxy(harness.server.address, **refused) as (address, _):
        env = {**harness.env, "TEMPORAL_ADDRESS": address}
        seen, table = (
            harness.run("status", cluster.name, "--json", env=env),
            harness.run("status", cluster.name, env=env),
        )
        doctor = harness.run("doctor", "--json", env=env)
    assert (seen.code, len(seen.json["status"]["members"])) == (0, 3), seen
    assert "could not list the changes" in seen.json["problems"][0]
    assert "could not list the changes" in table.stdout
    assert "cannot check whether a worker polls" in table.stderr
    levels = {row["check"]: row["level"] for row in doctor.json["checks"]}
    assert (levels["workers"], levels[f"cluster {cluster.name}"]) == ("warn", "ok"), doctor
    assert (doctor.code, levels["list of changes"]) == (3, "fail"), doctor


async def test_following_a_waiting_change_costs_little(harness, monkeypatch):
    """At most one call in two seconds, the long poll for its end counted; and its end is seen at once."""
    cluster = harness.cluster()
    join = cluster.join(cluster.new_member())
    join.member_env()
    monkeypatch.setattr(follow, "poll_interval", lambda _, calls: poll_interval(300, calls))  # as after some minutes
    with rejecting_proxy(harness.server.address) as (address, calls):
        client = await connect(Settings("", Path(), {"target_host": address, "namespace": "default"}))
        calls.clear()
        handle = client.get_workflow_handle(cluster.workflow_id(join.new))
        began = time.monotonic()
        sights = [seen async for seen in follow.follow(client, handle, timeout=timedelta(seconds=20))]
        assert calls.total() <= (time.monotonic() - began) / 2 + 2, calls
        assert all(seen.view and not seen.worker_unresponsive for seen in sights)
        following = asyncio.create_task(_last(follow.follow(client, handle)))
        harness.cancel(cluster.workflow_id(join.new))
        assert (await following).end.outcome == "cancelled"


async def _last(sights):
    return [seen async for seen in sights][-1]


@pytest.mark.parametrize(
    ("redirected", "code", "told"),
    [(">/dev/full", 1, "memberflow: the answer can't be written: No space left on device\n"), (">&-", 0, "")],
    ids=["full", "closed"],
)
def test_an_answer_that_goes_nowhere(redirected, code, told):
    """A script learns it from the exit code. A closed stdout is its own wish."""
    command = f"env -u PYTHONUNBUFFERED {sys.executable} -m memberflow --version {redirected}"
    end = subprocess.run(["sh", "-c", command], capture_output=True, text=True, timeout=60, check=False)
    assert (end.returncode, end.stderr) == (code, told)
