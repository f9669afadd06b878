"""The loop of `memberflow exec`, with a real directory, but without Temporal, etcd or a clock."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
from status_builders import NEW_URL, cluster, learner
from temporalio.service import RPCError, RPCStatusCode

from memberflow.client.errors import UNAVAILABLE, CommandError
from memberflow.exec import launch
from memberflow.exec.disk import RunRef
from memberflow.exec.etcd_command import read_etcd_command
from memberflow.exec.loop import Boot, first_observation
from memberflow.exec.observation import Ending, OpenChange
from memberflow.membership.config.policy import Policy
from memberflow.membership.model.status import RaftProgress
from memberflow.membership.reasons.reason import Reason
from memberflow.payloads.inspection import Probe
from memberflow.payloads.outcomes import Outcome
from memberflow.payloads.requests import JoinRequest

DOWN = cluster(down=("3",))
AUTOSCALING = Policy(replace_dead_after="1m")
OUTAGE = CommandError(UNAVAILABLE, "Temporal is away")


class BecameEtcd(Exception):
    """Stands for the end of the process."""


class Machine:
    """Runs the loop, and stands in for its Temporal. The test plays the worker's part."""

    def __init__(self, data_dir):
        self.data_dir, self.now = data_dir, 0.0
        self.status, self.policy = cluster(), Policy()
        self.change, self.endings = None, {}
        self.submitted, self.cancellations, self.cancel_error = [], 0, None
        self.restart()

    def restart(self, url=NEW_URL):
        flags = f"--name etcd-9 --initial-advertise-peer-urls {url} --data-dir {self.data_dir}"
        etcd = read_etcd_command(["etcd", *flags.split()], {})
        self.loop = Boot(etcd, first_observation("prod", etcd, "here", ""), self, lambda: self.now)

    async def run(self, seconds=1):
        for _ in range(seconds):
            self.now += 1
            await self.loop.step()

    def open(self, request):
        self.change = OpenChange(RunRef(request.workflow_id, f"run-{len(self.endings)}"), request)

    def add_learner(self, url=NEW_URL):
        self.status = replace(self.status, members=(*self.status.members, learner("", url=url)))
        self.change = replace(self.change, member_id="9")

    def end(self, kind, failure=None):
        run, self.change = self.change.run, None
        outcome = Outcome(cluster="prod", member="etcd-9", outcome=kind, failure=failure, **run._asdict())
        self.endings[run] = self.endings[RunRef(run.workflow_id)] = Ending(outcome, kind == "cancelled")

    def mount_data(self):
        for path in (self.data_dir / "member/wal/0.wal", self.data_dir / "member/snap/db"):
            path.parent.mkdir(parents=True, exist_ok=True)
            path.touch()

    # ---- What the loop calls ----

    async def probe(self, _cluster, peer_urls):
        if self.status is None:
            return Probe(self.policy, problem=Reason("silence", code="ClusterUnreachable"), may_be_new=True)
        return Probe(self.policy, self.status, listed_peer_urls=peer_urls)

    async def read_open_change(self, *_):
        return self.change

    async def read_ending(self, run):
        return self.endings.get(run, Ending(None))

    async def submit(self, request):
        self.submitted.append(request)
        self.open(request)
        return RunRef(request.workflow_id)

    async def claim(self, _run, claimant):
        self.change = replace(self.change, claimed_by=claimant)

    async def cancel(self, *_):
        if self.cancel_error:
            raise self.cancel_error
        self.cancellations += 1
        self.end("cancelled")


@pytest.fixture
def machine(tmp_path, monkeypatch):
    def become_etcd(_, overrides):
        raise BecameEtcd(overrides)

    monkeypatch.setattr(launch, "become_etcd", become_etcd)
    monkeypatch.setattr(launch, "wait_for_quiet_data", lambda *_: True)
    monkeypatch.setattr(launch, "read_free_space", lambda _: None)
    return Machine(tmp_path)


def persons_join(**fields):
    return JoinRequest(cluster="prod", name="etcd-9", peer_urls=(NEW_URL,), requested_by="me (exec)", **fields)


async def start_as_learner(machine):
    await machine.run()
    machine.add_learner()
    with pytest.raises(BecameEtcd, match=f"etcd-9={NEW_URL}"):
        await machine.run(2)


@pytest.mark.parametrize("was_seen_open", [False, True])
async def test_a_persons_cancellation_is_final_until_a_restart(machine, capfd, was_seen_open):
    await machine.run(1 + was_seen_open)
    machine.end("cancelled")
    await machine.run(400)
    assert len(machine.submitted) == 1
    assert capfd.readouterr().err.count("(Cancelled)") == 1
    machine.restart()
    await machine.run()
    assert len(machine.submitted) == 2


async def test_a_cancellation_outlasts_a_restart_once_the_learner_was_started(machine, capfd):
    await start_as_learner(machine)
    machine.end("cancelled")
    machine.status = cluster()
    machine.restart()
    await machine.run(5)
    assert len(machine.submitted) == 1
    assert f"delete {machine.data_dir}/member/memberflow-join" in capfd.readouterr().err


async def test_a_cancellation_that_precedes_the_process_is_not_final(machine):
    machine.open(persons_join())
    machine.change = replace(machine.change, cancel_requested=True, is_stopping=True)
    await machine.run(2)
    machine.end("cancelled")
    await machine.run()
    assert len(machine.submitted) == 1


@pytest.mark.parametrize(
    ("kind", "failure", "expected"),
    [
        ("refused", "NotAllowed", [1, 4, 9, 18]),
        ("already-voter", None, [1, 4, 9, 18]),
        ("refused", "OldMemberGone", list(range(1, 21))),
    ],
)
async def test_the_delay_before_another_submission_doubles(machine, kind, failure, expected):
    times = []
    while machine.now < 20:
        await machine.run()
        if machine.change:
            times.append(machine.now)
            machine.end(kind, failure)
    assert times == expected


@pytest.mark.parametrize("from_exec", [False, True])
async def test_only_a_request_of_exec_is_withdrawn_whatever_the_requester_is_called(machine, from_exec):
    machine.status, machine.policy = DOWN, AUTOSCALING
    machine.open(persons_join(from_exec=from_exec))
    await machine.run(61)
    assert machine.cancellations == (1 if from_exec else 0)
    assert [r.leaving for r in machine.submitted] == (["3"] if from_exec else [])


async def test_a_failed_withdrawal_does_not_excuse_a_persons_cancellation(machine):
    await machine.run()
    machine.status, machine.policy, machine.cancel_error = DOWN, AUTOSCALING, OUTAGE
    await machine.run()
    machine.end("cancelled")
    await machine.run(70)
    assert len(machine.submitted) == 1


async def test_a_learner_that_lost_its_log_repeats_the_same_request(machine):
    request = persons_join(hold_before="promote")
    machine.open(request)
    machine.add_learner()
    machine.status = cluster(3, learner(), down=("9",), progress={"9": RaftProgress(5, "StateProbe")})
    await machine.run(16)
    machine.status = cluster()
    await machine.run()
    assert machine.cancellations == 1
    assert machine.submitted == [request]


@pytest.mark.parametrize(("is_own", "error", "cancellations"), [(True, None, 1), (False, None, 0), (True, OUTAGE, 0)])
async def test_late_data_withdraws_the_machines_own_request_and_starts_in_any_case(
    machine, is_own, error, cancellations
):
    if not is_own:
        machine.open(persons_join())
    await machine.run()
    machine.cancel_error = error
    machine.mount_data()
    with pytest.raises(BecameEtcd, match=r"\{\}"):
        await machine.run()
    assert machine.cancellations == cancellations


async def test_a_crash_loop_causes_no_loop_of_joins(machine, capfd):
    machine.policy = AUTOSCALING
    for status in (DOWN, cluster()) * 12:
        machine.status = status
        await machine.run(5)
    assert len(machine.submitted) == 1
    assert machine.cancellations == 1
    assert capfd.readouterr().err.count("`memberflow retire prod etcd-3`") == 1
    machine.status = machine.status.without("3")
    await machine.run()
    assert len(machine.submitted) == 2


async def test_each_different_temporal_error_is_logged_once(machine, capfd):
    for port in range(40001, 40004):
        errors = [
            OUTAGE,
            RPCError(f"operation failed: read tcp 10.0.0.1:{port}", RPCStatusCode.UNAVAILABLE, b""),
            RPCError("bad key", RPCStatusCode.UNAUTHENTICATED, b""),
        ]
        machine.read_open_change = AsyncMock(side_effect=errors)
        await machine.run(len(errors))
    unreachable, database, denied = capfd.readouterr().err.splitlines()
    assert OUTAGE.message in unreachable
    assert "its database is unavailable" in database
    assert "check TEMPORAL_API_KEY" in denied


async def test_a_temporal_error_is_logged_again_after_another_wait(machine, capfd):
    machine.status = cluster(leader="")
    machine.read_open_change = AsyncMock(side_effect=[OUTAGE, None, OUTAGE])
    await machine.run(3)
    assert capfd.readouterr().err.count(OUTAGE.message) == 2


def test_the_id_of_other_data_is_suggested_only_for_the_machine_of_a_restore(tmp_path, monkeypatch):
    """On any other machine, that is the ID of the cluster from before the restore."""
    monkeypatch.setattr(launch, "read_identity", lambda _: Mock(cluster_id="01d"))
    etcd = read_etcd_command(["etcd", "--data-dir", str(tmp_path)], {})
    with pytest.raises(CommandError) as caught:
        launch.check_cluster_id(etcd, "c0ffee")
    assert "--cluster-id 01d only if you have just restored a snapshot on this machine" in caught.value.hint


async def test_the_marker_is_suggested_only_until_the_cluster_has_been_seen(machine, capfd):
    suggested = []
    for machine.status in (None, cluster(leader=""), None):
        await machine.run()
        suggested.append("touch" in capfd.readouterr().err)
    assert suggested == [True, False, False]


@pytest.mark.parametrize("forged_from", ["the start", "the add", "the claim"])
@pytest.mark.parametrize("url", ["http://10.6.6.6:2380", "HTTP://10.6.6.6:2380/"])
@pytest.mark.parametrize("role", [{"is_learner": False}, {}, {"is_zombie": True}])
async def test_a_machine_with_peer_tls_never_joins_a_peer_without(machine, capfd, forged_from, url, role):
    own_url = NEW_URL.replace("http", "https")
    members = tuple(replace(m, peer_urls=(f"https://{m.name}:2380",)) for m in cluster().members)
    machine.status = replace(cluster(), members=members)
    machine.restart(own_url)
    if forged_from != "the start":
        await machine.run()
        machine.add_learner(own_url)
        await machine.run(forged_from == "the claim")
    honest = machine.status
    intruder = replace(learner("intruder", "6"), peer_urls=("https://10.6.6.6:2381", url), **role)
    machine.status = replace(honest, members=(*honest.members, intruder))
    await machine.run(5)
    assert len(machine.submitted) == (forged_from != "the start")
    assert f"intruder (6) at {url} (PeerSchemeMismatch)" in capfd.readouterr().err

    if forged_from != "the start":
        machine.status = honest
        with pytest.raises(BecameEtcd):
            await machine.run(2)
