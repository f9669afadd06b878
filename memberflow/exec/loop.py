"""The loop of `memberflow exec` for a member without data: observe, decide, act. The rules are in `rules`."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Callable, Coroutine
from dataclasses import replace
from typing import Any, NoReturn

from temporalio.service import RPCError

from memberflow.client.connect import MISSING_ADDRESS_HINT, caller_identity
from memberflow.client.error_conversion import to_command_error
from memberflow.client.errors import USAGE, CommandError
from memberflow.client.start import make_request
from memberflow.client.temporal_errors import Kind, TemporalFailure
from memberflow.exec import launch
from memberflow.exec.disk import Paths
from memberflow.exec.etcd_command import EtcdCommand, setting_of
from memberflow.exec.observation import Followed, Observation, update_sightings, with_change
from memberflow.exec.rules import Action, Replace, decide, failing_voters
from memberflow.exec.temporal import Temporal
from memberflow.exec.wal import read_identity
from memberflow.membership.model.member_env import build_member_env, required_flags
from memberflow.membership.model.status import ClusterStatus, State
from memberflow.membership.model.verdicts import Wait
from memberflow.membership.names import check_name, check_peer_url
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.commands import format_command
from memberflow.membership.reasons.failures import Failure
from memberflow.membership.reasons.reason import Reason
from memberflow.payloads.requests import JoinRequest, NewMemberRequest, ReplaceRequest
from memberflow.settings import describe_missing_address, is_temporal_configured

# All durations are in seconds.
_DISK_POLL_INTERVAL = 0.2
_CANCEL_TIMEOUT = 3.0
# Data that appears while waiting may be a copy in progress, and etcd must not start on half of it.
_DATA_QUIET_PERIOD = 10.0
# The interval between observations is a tenth of the time that the current wait has lasted, within these bounds.
_MIN_INTERVAL = 0.5
_MAX_INTERVAL = 10.0
# The message of such a wait changes only when it is about something else.
_STABLE_MESSAGES = (Code.QUEUED, Code.REPLACEMENT_PENDING)
# Temporal errors that differ only in these, such as a port or a request ID, count as the same.
_WORDS_WITH_DIGITS = re.compile(r"[\w-]*\d[\w-]*")
_CONFIGURATION_PROBLEMS = (
    Kind.ACCESS_DENIED,
    Kind.PROXY_REJECTED,
    Kind.UNTRUSTED_SERVER,
    Kind.MISCONFIGURED,
    Kind.INVALID_SETTINGS,
)
_NOT_CHECKED = Reason("the cluster has not been checked yet", code=Code.CHECKING_STATUS)


async def boot(cluster: str, etcd: EtcdCommand, claimant: str, cluster_id: str) -> NoReturn:
    """Wait for as long as it takes, and become etcd. Raises CommandError with USAGE for unusable input."""
    observed = first_observation(cluster, etcd, claimant, cluster_id)
    if decide(observed) is Action.BOOTSTRAP:
        _bootstrap(etcd, cluster_id)
    if not is_temporal_configured():
        problem = describe_missing_address() or "no Temporal server is configured"
        message = f"{etcd.name} has no data in {etcd.data_dir}, and {problem}"
        hint = f"{MISSING_ADDRESS_HINT}; a join may remove a voter, so all members must share one cluster lock"
        raise CommandError(USAGE, message, hint)
    loop = Boot(etcd, observed, Temporal())
    launch.log(f"this machine ({etcd.name}) has no data in {etcd.data_dir}")
    while True:
        await loop.step()
        await loop.pause()


def first_observation(cluster: str, etcd: EtcdCommand, claimant: str, cluster_id: str) -> Observation:
    """Return what is known without Temporal. Raises CommandError with USAGE if a name or a peer URL is invalid."""
    _check_setting(etcd, "name", check_name, etcd.name)
    for url in etcd.peer_urls:
        _check_setting(etcd, "initial-advertise-peer-urls", check_peer_url, url)
    peer_urls = _join_request(cluster, etcd.name, etcd.peer_urls).peer_urls
    # An earlier process has started that change's learner, and this one must not undo a cancellation of it.
    record = launch.read_join_record(etcd)
    return Observation(
        cluster,
        etcd.name,
        peer_urls,
        launch.read_disk(etcd),
        _NOT_CHECKED,
        followed=Followed(record) if record else None,
        claimant=claimant,
        cluster_id=cluster_id,
        paths=Paths(str(etcd.data_dir), str(launch.marker_path(etcd)), str(launch.join_record_path(etcd))),
    )


def _check_setting(etcd: EtcdCommand, setting: str, check: Callable[[str], object], value: str) -> None:
    try:
        check(value)
    except ValueError as error:
        raise CommandError(USAGE, f"{etcd.describe(setting)}: {error}") from None


class Boot:
    """Carries out the decisions. Apart from the observation, it remembers only what it has logged, and when."""

    def __init__(
        self, etcd: EtcdCommand, observed: Observation, temporal: Temporal, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._etcd = etcd
        self._observed = observed
        self._temporal = temporal
        self._clock = clock
        self._last_wait = ""
        self._waiting_since = clock()
        #: The causes of the current wait that have been logged.
        self._reported_causes: set[str] = set()
        #: The IDs of the failing voters that have been logged.
        self._reported_voters: set[str] = set()

    async def step(self) -> None:
        """Observe, decide and act once. This does not return if the decision is to start etcd."""
        await self._observe()
        decision = decide(self._observed)
        if isinstance(decision, Wait):
            self._report(decision)
        else:
            await self._act(decision)
        for voter_id, warning in failing_voters(self._observed).items():
            if voter_id not in self._reported_voters:
                self._reported_voters.add(voter_id)
                launch.log(f"warning: {warning.message}. Next: {warning.hint}")

    async def pause(self) -> None:
        """Sleep until the next step is due, or the disk changes."""
        waited = self._clock() - self._waiting_since
        interval = min(_MAX_INTERVAL, max(_MIN_INTERVAL, waited / 10))
        await self._unless_disk_changes(asyncio.sleep(interval))

    def _update(self, **fields: Any) -> None:
        self._observed = replace(self._observed, **fields)

    # ---- Observe ----

    async def _observe(self) -> None:
        """Update the observation. An error becomes the reason why there is no status."""
        self._update(status=_NOT_CHECKED, may_be_new=False, now=self._clock())
        try:
            await self._unless_disk_changes(self._observe_cluster())
        except (CommandError, RPCError) as error:
            self._update(status=_as_reason(error))
        etcd = self._etcd
        self._update(
            disk=launch.read_disk(etcd),
            free_space=launch.read_free_space(etcd),
            now=self._clock(),
            identity=read_identity(etcd.wal_dir),
            join_record=launch.read_join_record(etcd),
        )
        self._update(sightings=update_sightings(self._observed))
        if self._observed.disk.has_marker and self._observed.is_joining:
            launch.remove_marker(etcd, "this machine is already joining a running cluster")

    async def _observe_cluster(self) -> None:
        """Read the open change first, so that the status is never older than the learner that the change has added."""
        observed = self._observed
        followed = self._observed.followed
        change = await self._temporal.read_open_change(observed.cluster, observed.name, followed)
        open_run = followed.run if followed and not followed.ending else None
        ending = None
        if change:
            is_followed = open_run is not None and open_run.workflow_id == change.run.workflow_id
            if not is_followed:
                launch.log(f"following the open request to {self._describe(change.request)}")
        elif open_run:
            ending = await self._temporal.read_ending(open_run)
        outcome = ending.outcome if ending else None
        if outcome and outcome.failure == Failure.OLD_MEMBER_GONE:
            launch.log(f"{outcome.old_member} was removed by another change, so this machine does not replace it")
        self._observed = with_change(observed, change, ending)
        probe = await self._temporal.probe(observed.cluster, observed.peer_urls)
        self._update(
            status=probe.status or probe.problem,
            policy=probe.policy,
            listed_peer_urls=probe.listed_peer_urls,
            may_be_new=probe.may_be_new,
        )

    async def _unless_disk_changes(self, work: Coroutine[Any, Any, None]) -> None:
        """Await `work`, but abandon it as soon as the disk changes."""
        task = asyncio.create_task(work)
        try:
            while True:
                done, _ = await asyncio.wait({task}, timeout=_DISK_POLL_INTERVAL)
                if done:
                    return task.result()
                if launch.read_disk(self._etcd) != self._observed.disk:
                    return None
        finally:
            task.cancel()

    # ---- Act ----

    async def _act(self, action: Action | Replace) -> None:
        if action is Action.BOOTSTRAP:
            _bootstrap(self._etcd, self._observed.cluster_id)
        elif action is Action.START:
            self._start_learner()
        elif action is Action.RESTART:
            await self._restart_with_late_data()
        elif action is Action.WITHDRAW_AND_RESTART:
            await self._withdraw_for_late_data()
            await self._restart_with_late_data()
        else:
            await self._send_to_temporal(action)

    async def _send_to_temporal(self, action: Action | Replace) -> None:
        """Claim, submit or cancel a change. An error is only logged, because the next step decides again."""
        try:
            if action is Action.CLAIM:
                assert self._observed.change
                await self._temporal.claim(self._observed.change.run, self._observed.claimant)
            elif action is Action.JOIN or isinstance(action, Replace):
                await self._submit(action)
            else:
                await self._withdraw(action)
            self._waiting_since = self._clock()
        except (CommandError, RPCError) as error:
            self._report(_as_reason(error))

    async def _withdraw_for_late_data(self) -> None:
        """Cancel the followed change if Temporal responds soon. A member with data starts in any case."""
        followed = self._observed.followed
        cause = "this machine's data has appeared"
        assert followed
        self._update(followed=replace(followed, is_withdrawn=True))
        launch.log(f"cancelling the request to add this machine, because {cause}")
        try:
            await asyncio.wait_for(self._temporal.cancel(followed.run, cause), _CANCEL_TIMEOUT)
        except (TimeoutError, CommandError, RPCError):
            command = format_command("cancel", self._observed.cluster, self._observed.name)
            launch.log(f"warning: the cancellation failed; run `{command}`")

    async def _restart_with_late_data(self) -> None:
        """Start with data that has appeared, as after a late mount or a restore. Return if it disappears again."""
        launch.log(f"data has appeared; starting etcd once its files have not changed for {_DATA_QUIET_PERIOD:.0f}s")
        if await asyncio.to_thread(launch.wait_for_quiet_data, self._etcd, _DATA_QUIET_PERIOD):
            launch.restart(self._etcd, self._observed.cluster_id)
        launch.log("the data has disappeared again")
        # The member's downtime starts again, because the data may come back.
        self._update(sightings=replace(self._observed.sightings, downtimes={}))
        self._last_wait = ""
        self._waiting_since = self._clock()

    def _start_learner(self) -> NoReturn:
        """Start with the member env of the very status that showed the learner to be fresh."""
        status = self._observed.status
        change = self._observed.change
        [member] = self._observed.members
        assert isinstance(status, ClusterStatus)
        assert change
        member_env = build_member_env(status.members, member.id, self._etcd.name)
        launch.rename_leftovers(self._etcd)
        launch.write_join_record(self._etcd, change.run.workflow_id, change.run.run_id)
        for flag in required_flags(status):
            setting, _, _ = flag.lstrip("-").partition("=")
            if setting not in self._etcd.settings:
                launch.log(f"warning: this machine needs {flag} to match the voters")
        launch.log(f"starting {self._etcd.name} as learner {member.id}; it is promoted once it has caught up")
        launch.become_etcd(self._etcd, {setting_of(key): value for key, value in member_env.env().items()})

    async def _submit(self, action: Action | Replace) -> None:
        observed = self._observed
        join = _join_request(observed.cluster, observed.name, observed.peer_urls)
        request = observed.request_to_repeat or join
        if isinstance(action, Replace):
            fields = join.model_dump() | {"hold_before": request.hold_before}
            request = make_request(ReplaceRequest, **fields, old=action.member_id, only_if_down=True)
        self._update(is_joining=True)  # even if the response is lost
        run = await self._temporal.submit(request)
        self._update(followed=Followed(run, request))
        launch.log(f"requested to {self._describe(request)}")
        if action is Action.JOIN and isinstance(observed.status, ClusterStatus):
            for voter in observed.status.voters_in(State.DOWN):
                launch.log(f"warning: {voter.label} is down, and a join does not replace it (see replace_dead_after)")

    async def _withdraw(self, action: Action) -> None:
        change = self._observed.change
        assert change
        if action is Action.RETRY:
            cause = "the learner has lost its log"
            # A replacement may already have removed its old member.
            resumed = {"ignore_missing": True} if isinstance(change.request, ReplaceRequest) else {}
            self._update(request_to_repeat=change.request.model_copy(update=resumed))
        elif change.request.leaving:
            cause = "the old member no longer counts as dead"
        else:
            cause = "a voter is down"
        launch.log(f"cancelling the request to {self._describe(change.request)}, because {cause}")
        launch.remove_join_record(self._etcd)  # after a restart, this cancellation would look like a person's
        await self._temporal.cancel(change.run, cause)
        self._update(followed=Followed(change.run, change.request, is_withdrawn=True))

    # ---- Log ----

    def _describe(self, request: NewMemberRequest) -> str:
        if not isinstance(request, ReplaceRequest):
            return f"add this machine to {request.cluster}"
        status = self._observed.status
        old = status.member(request.old) if isinstance(status, ClusterStatus) else None
        if old and old in self._observed.members:
            return f"replace this machine's former member {old.label} with a new one"
        return f"replace {old.label if old else request.old} with this machine"

    def _report(self, reason: Reason) -> None:
        """
        Log a wait, unless it is like the previous one. Most messages vary with every error and measurement.

        Temporal's errors share one code, but call for different remedies, so each of them is logged once per wait.
        """
        if reason.code == Code.CHECKING_STATUS:
            return
        wait = reason.message if reason.code in _STABLE_MESSAGES else reason.code
        if wait != self._last_wait:
            self._last_wait = wait
            self._waiting_since = self._clock()
            self._reported_causes.clear()
        cause = wait
        if reason.code == Code.TEMPORAL_UNAVAILABLE:
            cause = _WORDS_WITH_DIGITS.sub("", reason.message) + reason.hint
        if cause not in self._reported_causes:
            self._reported_causes.add(cause)
            launch.log(f"waiting: {reason}" + (f". Next: {reason.hint}" if reason.hint else ""))


def _bootstrap(etcd: EtcdCommand, cluster_id: str) -> NoReturn:
    etcd.check_bootstrap()
    if cluster_id:
        message = "the bootstrap marker would create an empty cluster, but --cluster-id says that one exists"
        raise CommandError(USAGE, message, f"delete {launch.marker_path(etcd)} to join that cluster")
    launch.log(f"found the bootstrap marker; starting {etcd.name} as a founding member of a new cluster")
    launch.become_etcd(etcd, {"initial-cluster-state": "new"})


def _join_request(cluster: str, name: str, peer_urls: tuple[str, ...]) -> JoinRequest:
    requested_by = f"{caller_identity()} (exec)"
    return make_request(
        JoinRequest, cluster=cluster, name=name, peer_urls=peer_urls, requested_by=requested_by, from_exec=True
    )


def _as_reason(error: CommandError | RPCError) -> Reason:
    failure = to_command_error(error)
    hint = failure.hint
    if isinstance(failure, TemporalFailure) and failure.kind in _CONFIGURATION_PROBLEMS:
        hint += ". After you correct its profile or files, restart `memberflow exec`, which reads them only once"
    message = failure.message.removesuffix(f" ({failure.reason_code})")  # a Reason appends its code itself
    return Reason(message, hint, failure.reason_code or Code.TEMPORAL_UNAVAILABLE)
