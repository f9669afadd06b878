"""The loop of `memberflow exec` for a member without data: observe, decide, act. The rules are in `rules`."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Coroutine
from dataclasses import replace
from typing import Any, NoReturn, TypeVar

from pydantic import ValidationError
from temporalio.client import Client
from temporalio.service import RPCError

from memberflow.client.change_status import ChangeStatus, read_change_status
from memberflow.client.connect import caller_identity, connect
from memberflow.client.control import cancel
from memberflow.client.errors import FAILED, UNAVAILABLE, USAGE, CommandError, to_command_error
from memberflow.client.inspect import probe
from memberflow.client.new_member import open_change_adding
from memberflow.client.runs import Handle, read_change_request
from memberflow.client.start import make_request, start
from memberflow.exec import launch
from memberflow.exec.etcd_command import EtcdCommand, setting_of
from memberflow.exec.rules import Action, Observation, OpenChange, Replace, decide, update_sightings
from memberflow.exec.wal import read_identity
from memberflow.membership.model.member_env import build_member_env, required_flags
from memberflow.membership.model.status import ClusterStatus, State
from memberflow.membership.model.verdicts import Wait
from memberflow.membership.names import check_name, check_peer_url
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.failures import Failure
from memberflow.membership.reasons.reason import Reason
from memberflow.payloads.ids import parse_change_id
from memberflow.payloads.outcomes import SUCCESSES
from memberflow.payloads.requests import JoinRequest, NewMemberRequest, ReplaceRequest
from memberflow.settings import is_temporal_configured, quiet_runtime, read_settings

T = TypeVar("T")

# All durations are in seconds.
_DISK_POLL_INTERVAL = 0.2
_CANCEL_TIMEOUT = 3.0
# Data that appears while waiting may be a copy in progress, and etcd must not start on half of it.
_DATA_QUIET_PERIOD = 10.0
# The interval between observations is a tenth of the time that the current wait has lasted, within these bounds.
_MIN_INTERVAL, _MAX_INTERVAL = 0.5, 10.0
# A change that ends without this member having started is submitted again after a delay that doubles each time.
_MIN_RETRY_DELAY, _MAX_RETRY_DELAY = 2.0, 300.0
# The message of such a wait changes only when it is about something else.
_STABLE_MESSAGES = (Code.QUEUED, Code.REPLACEMENT_PENDING)
# Marks the requests that `exec` may withdraw, also after a restart. The hostname before it may have changed.
_REQUESTER_SUFFIX = " (exec)"


class Boot:
    """One run of `memberflow exec`, from finding no data until it becomes etcd."""

    def __init__(self, cluster: str, etcd: EtcdCommand, claimant: str, cluster_id: str) -> None:
        """Raise CommandError with USAGE if the names or the peer URLs are invalid."""
        self._etcd = etcd
        self._join = _build_join_request(cluster, etcd)
        unknown = Reason("the cluster has not been checked yet", code=Code.CHECKING_STATUS)
        disk = launch.read_disk(etcd)
        self._observed = Observation(
            cluster, etcd.name, self._join.peer_urls, disk, unknown, claimant=claimant, cluster_id=cluster_id
        )
        self._client: Client | None = None
        self._has_seen_cluster = False
        #: The run that this process last submitted or saw open, until it has ended.
        self._followed: Handle | None = None
        #: The workflow and run IDs of a change whose learner an earlier process has started, but without leaving data.
        self._recorded = launch.read_join_record(etcd)
        self._change: ChangeStatus | None = None
        #: The request of the change that was last seen open, and the one to submit again after cancelling it.
        self._request: NewMemberRequest | None = None
        self._request_to_repeat: NewMemberRequest | None = None
        #: Whether a cancellation of the followed change is no reason to stop submitting.
        self._expects_cancellation = False
        #: Whether the followed change rests on the assumption that this machine has no data.
        self._presumes_no_data = False
        #: Why no change may be submitted, and the monotonic time until which that holds.
        self._hold: tuple[Reason, float] | None = None
        self._retry_delay = _MIN_RETRY_DELAY
        self._last_wait, self._waiting_since = "", time.monotonic()

    async def run(self) -> NoReturn:
        """Wait for as long as it takes, and become etcd. Raises CommandError with USAGE for unusable input."""
        if decide(self._observed) is Action.BOOTSTRAP:
            self._bootstrap()
        if not is_temporal_configured():
            message = f"{self._etcd.name} has no data in {self._etcd.data_dir}, and no Temporal server is configured"
            hint = "set TEMPORAL_ADDRESS; a join may remove a voter, so all members must share one cluster lock"
            raise CommandError(USAGE, message, hint)
        self._settings, self._runtime = read_settings(), quiet_runtime()
        launch.log(f"this machine ({self._etcd.name}) has no data in {self._etcd.data_dir}")
        while True:
            await self._observe()
            decision = decide(self._observed)
            if isinstance(decision, Wait):
                self._report(decision)
            else:
                await self._act(decision)
            interval = min(_MAX_INTERVAL, max(_MIN_INTERVAL, (time.monotonic() - self._waiting_since) / 10))
            await self._unless_disk_changes(asyncio.sleep(interval))

    # ---- Observe ----

    async def _observe(self) -> None:
        """Update the observation. An error becomes the reason why there is no status."""
        try:
            observed = await self._unless_disk_changes(self._observe_cluster())
        except (CommandError, RPCError) as error:
            observed = replace(self._observed, status=_as_reason(error))
        observed = observed or replace(self._observed, status=Reason("the disk changed", code=Code.CHECKING_STATUS))
        disk, is_joining = launch.read_disk(self._etcd), observed.is_joining or self._followed is not None
        free_space = launch.read_free_space(self._etcd)
        observed = replace(observed, disk=disk, free_space=free_space, is_joining=is_joining, now=time.monotonic())
        self._observed = replace(observed, sightings=update_sightings(observed))
        if disk.has_marker and is_joining:
            launch.remove_marker(self._etcd, "this machine is already joining a running cluster")

    async def _observe_cluster(self) -> Observation:
        """Read the open change first, so that the status is never older than the learner that the change has added."""
        self._client = self._client or await connect(self._settings, self._runtime)
        change = await self._observe_change(self._client)
        result = await probe(self._client, self._settings, self._join.cluster)
        status = result.status or result.problem
        self._has_seen_cluster |= result.status is not None
        if result.may_be_new and not self._has_seen_cluster and not self._observed.cluster_id:
            status = self._suggest_bootstrap(result.problem)
        return replace(self._observed, status=status, policy=result.policy, change=change)

    async def _observe_change(self, client: Client) -> OpenChange | None:
        status = self._change = await open_change_adding(client, self._settings, self._join.cluster, self._join.name)
        recorded, self._recorded = self._recorded, None
        if recorded:  # the service has restarted, and must not undo a cancellation of that change
            self._followed = client.get_workflow_handle(recorded[0], run_id=recorded[1])
            self._observed = replace(self._observed, is_joining=True)
        if status is None:
            if self._followed:
                await self._hold_after_change(client, self._followed)
            return None
        if not self._request or not self._followed or self._followed.run_id != status.run.run_id:
            is_news = not self._followed or self._followed.id != status.run.workflow_id
            handle = client.get_workflow_handle(status.run.workflow_id, run_id=status.run.run_id)
            self._request = await _read_request(client, handle)
            # A cancellation that precedes this process may be its predecessor's own, and a restart means "try again".
            self._expects_cancellation = status.run.cancel_requested and not self._observed.is_joining
            self._followed, self._hold, self._request_to_repeat = handle, None, None
            if is_news:
                launch.log(f"following the open request to {self._describe(self._request)}")
        request = self._request
        self._presumes_no_data = request.requires_down or self._is_own(request)
        return OpenChange(
            request.peer_urls,
            member_id=status.view.member_id if status.view and status.has_added else "",
            presumed_down=request.old if isinstance(request, ReplaceRequest) and request.only_if_down else "",
            is_stopping=bool(status.member_env_invalid_reason),
            wait=Reason(status.waiting_for, code=status.wait_code) if status.waiting_for else None,
            claimed_by=status.view.claimed_by if status.view else "",
            is_own=self._is_own(request),
        )

    async def _hold_after_change(self, client: Client, handle: Handle) -> None:
        """Delay the next submission after a change has ended. An operator's cancellation is never undone."""
        try:
            status = await read_change_status(client, handle)
        except RPCError as error:
            if error.status.name != "NOT_FOUND":
                raise
            self._followed = None
            return
        self._followed = None
        if status.end is None or self._expects_cancellation:
            return
        end = status.end
        if end.failure == Failure.CANCELLED or status.run.cancel_requested or status.run.status == "terminated":
            hint = "restart this command to try again, or run `memberflow join` or `memberflow replace` for this member"
            if launch.read_join_record(self._etcd) == (handle.id, handle.run_id):
                hint = f"delete {launch.join_record_path(self._etcd)} and {hint}"
            self._hold = Reason("the request to add this machine was cancelled", hint, Failure.CANCELLED), float("inf")
            return
        if end.failure == Failure.OLD_MEMBER_GONE:
            launch.log(f"{end.old_member} was removed by another change, so this machine does not replace it")
            return
        reason = replace(end.failure_reason, message=f"this machine has not joined, and will try again: {end.reason}")
        if end.outcome in SUCCESSES:
            message = f"the change ended as {end.outcome} without this machine: {'; '.join(end.warnings) or 'no data'}"
            reason = Reason(message, code=Code.IDENTITY_UNCLEAR)
        self._hold = reason, time.monotonic() + self._retry_delay
        self._retry_delay = min(_MAX_RETRY_DELAY, 2 * self._retry_delay)

    def _suggest_bootstrap(self, problem: Reason) -> Reason:
        marker = launch.marker_path(self._etcd)
        if not self._observed.disk.is_empty:
            hint = f"{self._etcd.data_dir} or the WAL directory holds part of a member's data; check both settings"
            hint += ". A bootstrap marker has no effect beside a WAL or a database"
            return replace(problem, hint=f"{hint}: if the very first boot failed, move member/snap aside")
        hint = (
            f"only if this is the cluster's very first boot, run `touch {marker}` on each founding member. This "
            "creates an EMPTY cluster: never do it during an outage"
        )
        return Reason(f"no member of {self._join.cluster} responds", hint, Code.NO_MEMBER_RESPONDS)

    async def _unless_disk_changes(self, work: Coroutine[Any, Any, T]) -> T | None:
        """Return the result of `work`, or abandon it and return None as soon as the disk changes."""
        task = asyncio.create_task(work)
        try:
            while not (await asyncio.wait({task}, timeout=_DISK_POLL_INTERVAL))[0]:
                if launch.read_disk(self._etcd) != self._observed.disk:
                    return None
            return task.result()
        finally:
            task.cancel()

    # ---- Act ----

    async def _act(self, action: Action | Replace) -> None:
        if action is Action.RESTART:
            await self._restart_with_late_data()
            return
        if action is Action.BOOTSTRAP:
            self._bootstrap()
        if action is Action.START:
            self._start_learner()
        try:
            if action is Action.CLAIM:
                await self._claim()
            elif action is Action.JOIN or isinstance(action, Replace):
                await self._submit(action)
            else:
                await self._cancel(action)
        except (CommandError, RPCError) as error:
            self._report(_as_reason(error))

    async def _restart_with_late_data(self) -> None:
        """Start with data that has appeared, as after a late mount or a restore. Return if it disappears again."""
        data, change = read_identity(self._etcd.wal_dir), self._observed.change
        is_learners_data = data and change and data.member_id == change.member_id
        if self._followed and self._presumes_no_data and not is_learners_data:
            self._expects_cancellation = True
            launch.log("cancelling the request to add this machine, because this machine's data has appeared")
            try:
                await asyncio.wait_for(self._followed.cancel(reason="the member's data has appeared"), _CANCEL_TIMEOUT)
            except (TimeoutError, RPCError):
                command = f"memberflow cancel {self._join.cluster} {self._join.name}"
                launch.log(f"warning: the cancellation failed; run `{command}`")
        launch.log(f"data has appeared; starting etcd once its files have not changed for {_DATA_QUIET_PERIOD:.0f}s")
        if await asyncio.to_thread(launch.wait_for_quiet_data, self._etcd, _DATA_QUIET_PERIOD):
            launch.restart(self._etcd, self._observed.cluster_id)
        launch.log("the data has disappeared again")
        # The member's downtime starts again, because the data may come back.
        self._observed = replace(self._observed, sightings=replace(self._observed.sightings, downtimes={}))
        self._last_wait, self._waiting_since = "", time.monotonic()

    def _bootstrap(self) -> NoReturn:
        self._etcd.check_bootstrap()
        if self._observed.cluster_id:
            message = "the bootstrap marker would create an empty cluster, but --cluster-id says that one exists"
            raise CommandError(USAGE, message, f"delete {launch.marker_path(self._etcd)} to join that cluster")
        launch.log(f"found the bootstrap marker; starting {self._etcd.name} as a founding member of a new cluster")
        launch.become_etcd(self._etcd, {"initial-cluster-state": "new"})

    def _start_learner(self) -> NoReturn:
        """Start with the member env of the very status that showed the learner to be fresh."""
        status, [member] = self._observed.status, self._observed.members
        assert isinstance(status, ClusterStatus)
        member_env = build_member_env(status.members, member.id, self._etcd.name)
        assert self._change
        launch.rename_leftovers(self._etcd)
        launch.write_join_record(self._etcd, self._change.run.workflow_id, self._change.run.run_id)
        for flag in required_flags(status):
            if flag.lstrip("-").partition("=")[0] not in self._etcd.settings:
                launch.log(f"warning: this machine needs {flag} to match the voters")
        launch.log(f"starting {self._etcd.name} as learner {member.id}; it is promoted once it has caught up")
        launch.become_etcd(self._etcd, {setting_of(key): value for key, value in member_env.env().items()})

    async def _claim(self) -> None:
        assert self._followed
        self._waiting_since = time.monotonic()
        await self._followed.signal("claim", self._observed.claimant)

    async def _submit(self, action: Action | Replace) -> None:
        assert self._client
        if self._hold and time.monotonic() < self._hold[1]:
            self._report(self._hold[0])
            return
        request = self._request_to_repeat or self._join
        if isinstance(action, Replace):
            fields = request.model_dump(include=set(JoinRequest.model_fields))
            fields["requested_by"] = self._join.requested_by
            request = make_request(ReplaceRequest, **fields, old=action.member_id, only_if_down=True)
        self._observed = replace(self._observed, is_joining=True)  # even if the response is lost
        self._followed, _ = await start(self._client, self._settings, request)
        self._expects_cancellation, self._waiting_since = False, time.monotonic()
        self._presumes_no_data = self._is_own(request)
        launch.log(f"requested to {self._describe(request)}")
        if action is Action.JOIN and isinstance(status := self._observed.status, ClusterStatus):
            for voter in status.voters_in(State.DOWN):
                launch.log(f"warning: {voter.label} is down, and a join does not replace it (see replace_dead_after)")

    async def _cancel(self, action: Action) -> None:
        assert self._client
        assert self._change
        assert self._request
        cause = "the old member no longer counts as dead" if self._request.leaving else "a voter is down"
        if action is Action.RETRY:
            cause = "the learner has lost its log"
        launch.log(f"cancelling the request to {self._describe(self._request)}, because {cause}")
        self._expects_cancellation, self._waiting_since = True, time.monotonic()
        if action is Action.RETRY:
            # A replacement may already have removed its old member.
            resumed = {"ignore_missing": True} if isinstance(self._request, ReplaceRequest) else {}
            self._request_to_repeat = self._request.model_copy(update=resumed)
        launch.remove_join_record(self._etcd)  # after a restart, this cancellation would look like a person's
        try:
            await cancel(self._client, self._change.run, f"{caller_identity()}, because {cause}")
        except (CommandError, RPCError):
            self._expects_cancellation = False
            raise

    def _is_own(self, request: NewMemberRequest) -> bool:
        return request.requested_by.endswith(_REQUESTER_SUFFIX) and set(request.peer_urls) == set(self._join.peer_urls)

    def _describe(self, request: NewMemberRequest) -> str:
        if not isinstance(request, ReplaceRequest):
            return f"add this machine to {request.cluster}"
        status = self._observed.status
        old = status.member(request.old) if isinstance(status, ClusterStatus) else None
        if old and old in self._observed.members:
            return f"replace this machine's former member {old.label} with a new one"
        return f"replace {old.label if old else request.old} with this machine"

    def _report(self, reason: Reason) -> None:
        """Log a wait, unless it is like the previous one. Most messages vary with every error and measurement."""
        wait = reason.message if reason.code in _STABLE_MESSAGES else reason.code
        if wait != self._last_wait and reason.code != Code.CHECKING_STATUS:
            self._last_wait, self._waiting_since = wait, time.monotonic()
            launch.log(f"waiting: {reason}" + (f". Next: {reason.hint}" if reason.hint else ""))


def _build_join_request(cluster: str, etcd: EtcdCommand) -> JoinRequest:
    checks = (("name", check_name, [etcd.name]), ("initial-advertise-peer-urls", check_peer_url, etcd.peer_urls))
    for setting, check, values in checks:
        try:
            for value in values:
                check(value)
        except ValueError as error:
            raise CommandError(USAGE, f"{etcd.describe(setting)}: {error}") from None
    requester = caller_identity() + _REQUESTER_SUFFIX
    return make_request(JoinRequest, cluster=cluster, name=etcd.name, peer_urls=etcd.peer_urls, requested_by=requester)


async def _read_request(client: Client, handle: Handle) -> NewMemberRequest:
    request_type = JoinRequest if parse_change_id(handle.id)[1] == "join" else ReplaceRequest
    try:
        return request_type.model_validate(await read_change_request(client, handle))
    except ValidationError:
        message = "cannot read the open request to add this machine"
        hint = "use the same version of memberflow as whoever started it"
        raise CommandError(FAILED, message, hint, reason_code=Failure.INVALID_REQUEST) from None


def _as_reason(error: CommandError | RPCError) -> Reason:
    failure = to_command_error(error)
    # The usual hint for an outage suggests the local dev server, which `exec` never uses.
    is_outage = failure.code == UNAVAILABLE and not failure.reason_code
    hint = "check TEMPORAL_ADDRESS and the Temporal server" if is_outage else failure.hint
    message = failure.message.removesuffix(f" ({failure.reason_code})")  # a Reason appends its code itself
    return Reason(message, hint, failure.reason_code or Code.TEMPORAL_UNAVAILABLE)
