"""The requests that the loop of `memberflow exec` sends to Temporal."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from pydantic import ValidationError
from temporalio.client import Client
from temporalio.service import RPCError

from memberflow.client.change_status import read_change_status
from memberflow.client.connect import caller_identity, connect
from memberflow.client.control import cancel
from memberflow.client.errors import FAILED, CommandError
from memberflow.client.inspect import probe
from memberflow.client.new_member import open_change_adding
from memberflow.client.runs import Handle, find_run, read_change_request
from memberflow.client.start import start
from memberflow.client.temporal_errors import Kind, diagnose
from memberflow.exec.disk import RunRef
from memberflow.exec.observation import Ending, Followed, OpenChange
from memberflow.membership.reasons.failures import Failure
from memberflow.membership.reasons.reason import Reason
from memberflow.payloads.ids import parse_change_id
from memberflow.payloads.inspection import Probe
from memberflow.payloads.requests import JoinRequest, NewMemberRequest, ReplaceRequest
from memberflow.settings import quiet_runtime, read_settings


class Temporal:
    """A connection that is opened on first use. Every method may raise CommandError or RPCError."""

    def __init__(self) -> None:
        self._settings = read_settings()
        self._runtime = quiet_runtime()
        self._client: Client | None = None

    async def probe(self, cluster: str, peer_urls: tuple[str, ...]) -> Probe:
        with self._diagnosing():
            return await probe(await self._connect(), self._settings, cluster, peer_urls)

    async def read_open_change(self, cluster: str, name: str, followed: Followed | None) -> OpenChange | None:
        """Return the open change that adds this member. The request of `followed` is not read again."""
        with self._diagnosing():
            status = await open_change_adding(await self._connect(), self._settings, cluster, name)
        if status is None:
            return None
        run = RunRef(status.run.workflow_id, status.run.run_id)
        request = followed.request if followed and followed.run == run else None
        if request is None:
            request = await self._read_request(run)
        return OpenChange(
            run,
            request,
            member_id=status.view.member_id if status.view and status.has_added else "",
            is_stopping=bool(status.member_env_invalid_reason),
            cancel_requested=status.run.cancel_requested,
            wait=Reason(status.waiting_for, code=status.wait_code) if status.waiting_for else None,
            claimed_by=status.view.claimed_by if status.view else "",
        )

    async def read_ending(self, run: RunRef) -> Ending | None:
        """Return how the change has ended, or None if it is open."""
        try:
            status = await read_change_status(await self._connect(), await self._handle(run))
        except RPCError as error:
            if error.status.name != "NOT_FOUND":
                raise
            return Ending(None)
        if status.end is None:
            return None
        was_stopped = status.run.cancel_requested or status.run.status == "terminated"
        return Ending(status.end, was_stopped or status.end.failure == Failure.CANCELLED)

    async def submit(self, request: NewMemberRequest) -> RunRef:
        handle, _ = await start(await self._connect(), self._settings, request)
        return RunRef(handle.id)

    async def claim(self, run: RunRef, claimant: str) -> None:
        handle = await self._handle(run)
        await handle.signal("claim", claimant)

    async def cancel(self, run: RunRef, cause: str) -> None:
        """Request cancellation of the change, unless it has ended."""
        client = await self._connect()
        found = await find_run(client, run.workflow_id, run.run_id or None)
        if found:
            await cancel(client, found, f"{caller_identity()}, because {cause}")

    async def _connect(self) -> Client:
        if self._client is None:
            self._client = await connect(self._settings, self._runtime, offer_dev_server=False)
        return self._client

    @contextmanager
    def _diagnosing(self) -> Iterator[None]:
        """Diagnose a failed request with the settings in use, because an operator may be editing the profile."""
        try:
            yield
        except RPCError as error:
            failure = diagnose(error, self._settings)
            if failure.kind is Kind.OUTAGE and self._settings.uses_tls:
                self._client = None  # only a new connection tells a rejected client certificate from an outage
            raise failure from error

    async def _handle(self, run: RunRef) -> Handle:
        client = await self._connect()
        return client.get_workflow_handle(run.workflow_id, run_id=run.run_id or None)

    async def _read_request(self, run: RunRef) -> NewMemberRequest:
        request_type = JoinRequest if parse_change_id(run.workflow_id).operation == "join" else ReplaceRequest
        request = await read_change_request(await self._connect(), await self._handle(run))
        try:
            return request_type.model_validate(request)
        except ValidationError:
            message = "cannot read the open request to add this machine"
            hint = "use the same version of memberflow as whoever started it"
            raise CommandError(FAILED, message, hint, reason_code=Failure.INVALID_REQUEST) from None
