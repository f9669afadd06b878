"""
Retiring a machine: removing its member as soon as that is safe, and deciding when the machine may be terminated.

The wait is not part of a workflow. An open removal would keep the successor from joining, and one that was forgotten
would remove the voter at its next reboot.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from temporalio.client import Client, WorkflowFailureError
from temporalio.service import RPCError

from memberflow.client import control
from memberflow.client.change_status import find_unstarted_join, read_change_status
from memberflow.client.error_conversion import to_command_error
from memberflow.client.errors import DONE, REFUSED, STILL_RUNNING, CommandError
from memberflow.client.inspect import fetch_change_plan, probe
from memberflow.client.outcomes import exit_code
from memberflow.client.runs import Handle, find_run
from memberflow.client.start import start
from memberflow.membership.model.verdicts import Check, Wait, first_refusal
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.commands import format_command
from memberflow.membership.reasons.errors import UnknownCluster
from memberflow.membership.reasons.failures import Failure
from memberflow.membership.reasons.reason import Reason
from memberflow.membership.rules.identity import refuse_changed_id
from memberflow.payloads.ids import change_id, describe_change, lock_id
from memberflow.payloads.requests import RemoveRequest
from memberflow.settings import Settings

# How many seconds an attempt waits for the removal that it has submitted, before it reports that as pending.
_REMOVAL_TIMEOUT = 5.0
# The hints of the other refusals suggest --force or a replacement, and those of a wait assume an open change.
_REFUSALS_WITH_USEFUL_HINTS = (Failure.WRONG_CLUSTER, Failure.AMBIGUOUS_MEMBER, Failure.BEING_JOINED)


class Retirement:
    """The retirement of the machine whose member is `request.member`. Repeat `attempt` until it returns None."""

    def __init__(self, request: RemoveRequest) -> None:
        self._request = request
        #: The IDs of the members that have been removed. A machine that joins again in the meantime has several.
        self.removed: list[str] = []
        # The removal that has been submitted, until its outcome has been read.
        self._removal: Handle | None = None
        # The ID of the cluster in which the member was found.
        self._cluster_id = ""
        # The revision conflicts that any attempt has proven. Writes can hide one from the next.
        self._revision_conflicts: tuple[tuple[str, str], ...] = ()

    async def attempt(self, client: Client, settings: Settings) -> CommandError | None:
        """
        Go as far as is safe now. Return None if the machine may be terminated, and otherwise what it has to wait for.

        Raises CommandError only for an unknown cluster or an invalid request. Giving up for any other reason would not
        help the caller, whose group terminates the machine in the end.
        """
        try:
            while not await self._advance(client, settings):
                pass
        except (CommandError, RPCError) as cause:
            error = to_command_error(cause)
            if error.reason_code in (UnknownCluster.__name__, Failure.INVALID_REQUEST):
                raise error from None
            error.hint = await self._hint_for_lock(client) or error.hint
            return error
        return None

    async def _advance(self, client: Client, settings: Settings) -> bool:
        """Return True if the machine has no member, or False after submitting a removal. Else raise CommandError."""
        # In this order: once no change is open, the member list shows whatever the last one did.
        await self._cancel_own_changes(client)
        await self._finish_removal(client)
        probed = await probe(client, settings, self._request.cluster)
        if probed.status is None:
            raise CommandError(REFUSED, str(probed.problem), probed.problem.hint, probed.problem.code)
        plan = await fetch_change_plan(client, settings, self._request, self._revision_conflicts)
        if refusal := refuse_changed_id(plan.status, self._cluster_id):
            raise self._held_back(refusal)
        is_wrong_cluster = any(check.verdict.code == Failure.WRONG_CLUSTER for check in plan.checks)
        if plan.old_member and not is_wrong_cluster:
            self._cluster_id = plan.status.cluster_id
        if plan.status.health:
            self._revision_conflicts = plan.status.health.revision_conflicts
        self._require_passed(plan.checks)
        if plan.old_member:
            # By the name as it was given, so that the next dry run, and a re-run, find the removal on record.
            self._removal, _ = await start(client, settings, self._request)
        return plan.old_member is None

    def _require_passed(self, checks: Sequence[Check]) -> None:
        """
        Raise CommandError if a check refuses the removal or makes it wait.

        Only a wait for the lock is left to the removal, which has to queue for it or might never get it.
        """
        if refusal := first_refusal(checks):
            raise self._held_back(refusal)
        for check in checks:
            if isinstance(check.verdict, Wait) and check.verdict.code != Code.QUEUED:
                raise self._held_back(check.verdict)

    async def _cancel_own_changes(self, client: Client) -> None:
        """
        Cancel an open join or replacement that adds this machine, and raise CommandError until it has closed.

        The machine's own request must not outlive it: a queued replacement would remove a voter for nobody.
        """
        for operation in ("join", "replace"):
            run = await find_run(client, change_id(self._request.cluster, operation, self._request.member))
            if run and run.is_open:
                if not run.cancel_requested:
                    await control.cancel(client, run, f"{self._request.requested_by}, because the machine is retired")
                message = f"{describe_change(run.workflow_id)} is being cancelled"
                raise CommandError(STILL_RUNNING, message, run.unpause_hint, Code.AWAITING_OTHER_CHANGE)

    async def _finish_removal(self, client: Client) -> None:
        """Raise CommandError if the removal that was submitted is still open, or has not succeeded."""
        removal = self._removal
        if removal is None:
            return
        self._removal = None
        try:
            with suppress(TimeoutError, WorkflowFailureError):
                async with asyncio.timeout(_REMOVAL_TIMEOUT):
                    await removal.result()
            status = await read_change_status(client, removal)
        except RPCError as error:
            if error.status.name != "NOT_FOUND":  # the next attempt may be able to read it
                self._removal = removal
            raise
        if status.end is None:
            self._removal = removal
            message = f"{describe_change(removal.id)} is still open: {status.waiting_for or 'in progress'}"
            hint = f"it continues without this command: `{format_command('watch', self._request.cluster)}`"
            raise CommandError(STILL_RUNNING, message, hint, status.wait_code)
        if exit_code(status.end) != DONE:
            raise self._held_back(status.end.failure_reason)
        if status.end.outcome == "removed" and status.end.member_id:
            self.removed.append(status.end.member_id)

    async def _hint_for_lock(self, client: Client) -> str:
        """Return how to get past a join that holds the lock, if its learner has not started. Otherwise empty."""
        with suppress(RPCError):
            lock = await find_run(client, lock_id(self._request.cluster))
            name = await find_unstarted_join(client, lock) if lock and lock.is_open else ""
            if name and name != self._request.member:
                command = format_command("cancel", self._request.cluster, name)
                return f"{name} has not started, and its join holds the lock. If it never will, run `{command}`"
        return ""

    def _held_back(self, reason: Reason) -> CommandError:
        hint = f"check the cluster: `{format_command('status', self._request.cluster)}`"
        if reason.code == Failure.TOO_FEW_VOTERS:
            hint = "start a successor. The member is removed once that votes"
        elif reason.code in _REFUSALS_WITH_USEFUL_HINTS:
            hint = reason.hint
        return CommandError(REFUSED, str(reason), hint, reason.code)
