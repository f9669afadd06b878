"""Start a change or an apply, follow it on the terminal, and print its result."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from contextlib import aclosing, suppress
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

from temporalio.client import Client
from temporalio.service import RPCError

from memberflow.cli.app import StartState, invocation
from memberflow.cli.command_line import command_line_text, keep_options
from memberflow.cli.member_env import MemberEnvWriter
from memberflow.cli.progress import ProgressDisplay, describe_progress
from memberflow.cli.session import connect_with_worker, print_workflow_link
from memberflow.cli.terminal import (
    MAX_WAIT_WIDTH,
    format_seconds,
    ignore_closed_pipe,
    pluralize,
    print_hint,
    print_stderr,
    print_stdout,
    print_structured,
    spinner,
)
from memberflow.client.change_status import ChangeStatus, outcome_so_far, read_change_status
from memberflow.client.cli_options import CliOptions
from memberflow.client.errors import DONE, STILL_RUNNING, UNAVAILABLE, USAGE, CommandError
from memberflow.client.follow import TemporalUnavailable, follow
from memberflow.client.new_member import check_existing_voter
from memberflow.client.outcomes import exit_code
from memberflow.client.runs import Handle
from memberflow.client.start import start
from memberflow.membership.reasons.commands import format_command, watch_command
from memberflow.membership.reasons.failures import TIMEOUTS
from memberflow.payloads.apply import ApplyRequest
from memberflow.payloads.ids import describe_change, parse_change_id
from memberflow.payloads.outcomes import INTERNAL_FIELDS, SUCCESSES, Outcome
from memberflow.payloads.requests import ChangeRequest, ReplaceRequest
from memberflow.settings import Settings

#: Called after every poll. It may return a detail line for the step that adds the learner.
StatusCallback = Callable[[Client, ChangeStatus], Awaitable[str | None]]

_RESULTS = {
    "promoted": "Added {member} to {cluster} as a voter",
    "already-voter": "{member} is already a voter in {cluster}",
    "removed": "Removed {old} from {cluster}",
    "already-removed": "Nothing to remove: {member} is not a member of {cluster}",
    "replaced": "Replaced {old} with {member} in {cluster}",
    "applied": "Applied {changes} to {cluster}",
    "no-changes": "No changes: {cluster} already has the desired members",
    "started": "Started {change} in {cluster}",
    "added": "Added {member} to {cluster} as a {role}",
}
_ERROR_OUTCOMES = ("refused", "rolled-back", "failed", "unknown")


async def run_change(
    request: ChangeRequest,
    *,
    no_wait: bool = False,
    until: str | None = None,
    timeout: timedelta | None = None,
    env_file: Path | None = None,
) -> int:
    """Run a join, removal or replacement with the given command-line options, and return the exit code."""
    if no_wait and (until or env_file):
        message = "--no-wait cannot be combined with --until or --env-file: it returns before the member env is known"
        raise CommandError(USAGE, message, "use --until added instead of --no-wait")
    env_writer = MemberEnvWriter({request.subject: env_file} if env_file else {})
    return await start_and_follow(
        await connect_with_worker("nothing was started"),
        request,
        env_writer,
        command_line_text(),
        no_wait=no_wait,
        until_added=request.subject if until else None,
        timeout=timeout,
        cli_options=CliOptions("added" if until else None, str(env_file) if env_file else None),
    )


async def start_and_follow(
    connection: tuple[Client, Settings],
    request: ChangeRequest | ApplyRequest,
    env_writer: MemberEnvWriter,
    rerun_command: str,
    *,
    no_wait: bool = False,
    until_added: str | None = None,
    timeout: timedelta | None = None,
    cli_options: CliOptions | None = None,
) -> int:
    """
    Start the change or attach to it, follow it, print the result, and return the exit code.

    `rerun_command` repeats the user's command. It is suggested if an apply times out, or if the wait ends before every
    env file has been written. If `until_added` names a new member, the wait ends as soon as that member can be started.
    """
    client, settings = connection
    invocation.start_state = StartState.IN_DOUBT
    async with spinner("Submitting the request"):
        handle, attached = await start(client, settings, request, cli_options)
    env_writer.is_attached = attached
    env_writer.until_added = until_added
    if no_wait:
        return await _print_started(client, handle, request)

    def is_added(status: ChangeStatus) -> bool:
        return until_added is not None and not status.end and env_writer.is_added(until_added)

    display = ProgressDisplay(from_start=not attached, env_files=env_writer.files)
    status = await follow_on_terminal(
        client, handle, display, timeout=timeout, on_status=env_writer.update, stop_when=is_added
    )
    if status is None:
        return print_result(None)
    if until_added and is_added(status):
        return print_outcome(env_writer.added_outcome(until_added), DONE, omit=display.printed_warnings)
    end = status.end
    if end and end.verified is False:
        await _check_unverified_voter(client, settings, end, env_writer)
    if end and end.failure in TIMEOUTS and isinstance(request, ApplyRequest):
        status = replace(status, end=end.model_copy(update={"hint": f"{end.hint}: `{rerun_command}`"}))
    elif cli_options:
        status = replace(status, cli_options=cli_options)
    has_unwritten_files = any(name not in env_writer.written for name in env_writer.files)
    return print_result(status, rerun_command if has_unwritten_files else None, omit=display.printed_warnings)


async def _print_started(client: Client, handle: Handle, request: ChangeRequest | ApplyRequest) -> int:
    """Print the result of --no-wait, and return the exit code."""
    status = await read_change_status(client, handle)
    print_workflow_link(status.run)
    outcome = _pending_outcome(status)
    if isinstance(request, ReplaceRequest) and not outcome.old_member:  # no worker has reported it yet
        outcome = outcome.model_copy(update={"old_member": request.old})
    return print_outcome(outcome, DONE)


async def _check_unverified_voter(
    client: Client, settings: Settings, outcome: Outcome, env_writer: MemberEnvWriter
) -> None:
    """Warn that a voter got no env file. Raises CommandError if the file is missing and the voter is down."""
    file = env_writer.files.get(outcome.member)
    if file and outcome.outcome in SUCCESSES and not file.exists():
        await check_existing_voter(client, settings, outcome.cluster, outcome.member, outcome.member_id or "")
    env_writer.warn_unwritten()


async def follow_on_terminal(
    client: Client,
    handle: Handle,
    display: ProgressDisplay | None = None,
    *,
    timeout: timedelta | None = None,
    on_status: StatusCallback | None = None,
    stop_when: Callable[[ChangeStatus], bool] = lambda _: False,
) -> ChangeStatus | None:
    """
    Show the progress of a change until it ends, `stop_when` returns true, or `timeout` expires.

    Return the last status, or None if Temporal never responded.
    """
    last: ChangeStatus | None = None
    invocation.start_state = StartState.STARTED
    with display or ProgressDisplay() as progress:
        async with aclosing(follow(client, handle, timeout)) as statuses:
            async for status in statuses:
                if isinstance(status, TemporalUnavailable):
                    progress.show(status)
                    continue
                if last is None:
                    print_workflow_link(status.run)
                if last and last.current_change:
                    await _show_if_finished(client, progress, last.current_change, status.current_change)
                last = status
                invocation.is_change_open = status.end is None
                add_detail = await on_status(client, status) if on_status else None
                progress.show(status, add_detail)
                if stop_when(status):
                    break
    return last


async def _show_if_finished(
    client: Client, display: ProgressDisplay, previous: ChangeStatus, current: ChangeStatus | None
) -> None:
    """Show the last steps of an apply's change that finished between two polls."""
    if current is None or current.run.workflow_id != previous.run.workflow_id:
        with suppress(RPCError, CommandError):  # the apply reports the result in any case
            display.show(await read_change_status(client, client.get_workflow_handle(previous.run.workflow_id)))


def print_result(
    status: ChangeStatus | None,
    attach_command: str | None = None,
    *,
    stopped_because: str = "Timed out waiting. The change is still running.",
    omit: Collection[str] = (),
) -> int:
    """
    Print the outcome of a change, or its current state if it is still running. Return the exit code.

    `attach_command` defaults to `memberflow watch`. Warnings in `omit` are left out of text output. Raises CommandError
    with UNAVAILABLE if `status` is None, which means that Temporal never responded.
    """
    if status is None:
        message = "Temporal did not respond before the timeout"
        raise CommandError(UNAVAILABLE, message, "the change continues; run the same command again to attach to it")
    if status.end:
        return print_outcome(_with_cli_options(status.end, status.cli_options), exit_code(status.end), omit=omit)
    change = status.current_change or status
    change_progress = describe_progress(change)
    is_wait_printed = change_progress.detail in omit
    progress = replace(change_progress, detail=None) if is_wait_printed else describe_progress(status)
    outcome = _pending_outcome(status, attach_command)
    fields = outcome_to_json(outcome)
    if advice := change.wait_hint():  # the text omits it, because the progress display has printed it
        fields["hint"] = keep_options(f"{advice}\nThen {outcome.hint}")
    print_structured(fields, names=[outcome.workflow_id])
    _print_outcome_text(outcome, STILL_RUNNING, f"{stopped_because}\n{progress}", omit)
    return STILL_RUNNING


def _with_cli_options(outcome: Outcome, options: CliOptions) -> Outcome:
    """Complete the command at the end of a timeout's hint with the options that its worker does not know about."""
    hint = outcome.hint or ""
    if outcome.failure not in TIMEOUTS or not hint.endswith("`"):
        return outcome
    words = format_command(until=options.until, env_file=options.env_file).removeprefix("memberflow")
    return outcome.model_copy(update={"hint": f"{hint.removesuffix('`')}{words}`"})


def _pending_outcome(status: ChangeStatus, attach_command: str | None = None) -> Outcome:
    """Return the outcome of a running change, with a hint on how to follow it."""
    outcome = outcome_so_far(status)
    if outcome.hint:
        return outcome
    cluster, _, member = parse_change_id(outcome.workflow_id)
    command = attach_command or watch_command(cluster, member)
    return outcome.model_copy(update={"hint": f"follow its progress: `{command}`"})


def print_outcome(outcome: Outcome, code: int, headline: str | None = None, *, omit: Collection[str] = ()) -> int:
    """
    Print an outcome and return `code`. Unless `code` is DONE, the text goes to stderr, in every output format.

    `headline` replaces the outcome's own first line. Warnings in `omit` are left out of text output. A closed pipe does
    not change the exit code, which is then the only report of the outcome.
    """
    is_printed = False
    with ignore_closed_pipe():
        is_printed = print_structured(outcome_to_json(outcome), names=[outcome.workflow_id])
    if code != DONE or not is_printed:
        with ignore_closed_pipe():
            _print_outcome_text(outcome, code, headline, omit)
    return code


def _print_outcome_text(outcome: Outcome, code: int, headline: str | None, omit: Collection[str]) -> None:
    write = print_stdout if code == DONE else print_stderr
    is_wait = code == STILL_RUNNING or outcome.failure in TIMEOUTS
    max_width = MAX_WAIT_WIDTH if is_wait else 0
    write(headline or format_outcome(outcome), max_width=max_width)
    if outcome.changes and outcome.outcome != "applied":
        write("Completed changes:")
    for change in outcome.changes:
        write(f"  {change}", 4)
    for warning in outcome.warnings:
        if warning not in omit:
            write(f"Warning: {warning}")
    print_hint(outcome.hint or _follow_up_hint(outcome), to_stdout=code == DONE, max_width=max_width)


def _follow_up_hint(outcome: Outcome) -> str | None:
    """Return what remains to be done on other machines after a removal, if anything."""
    if outcome.was_already_replaced:
        return None
    has_new_endpoints = set(outcome.voter_urls) != set(outcome.previous_voter_urls)
    if outcome.outcome in ("removed", "replaced", "applied") and has_new_endpoints:
        return f"update your etcd clients' endpoints: `memberflow status {outcome.cluster} -o endpoints`"
    return None


def outcome_to_json(outcome: Outcome) -> dict[str, Any]:
    """Return the outcome as a JSON object without null fields. `member_id` is always present, and may be null."""
    fields = outcome.model_dump(mode="json", exclude_none=True, exclude=INTERNAL_FIELDS)
    fields["warnings"] = [keep_options(warning) for warning in outcome.warnings]
    if outcome.hint:
        fields["hint"] = keep_options(outcome.hint)
    return {**outcome.model_dump(include={"cluster", "member", "member_id"}), **fields}


def format_outcome(outcome: Outcome) -> str:
    """Return the result line of an outcome, prefixed with "Error:" if the change failed or was refused."""
    prefix = "Error: " if outcome.outcome in _ERROR_OUTCOMES else ""
    return f"{prefix}{describe_outcome(outcome)}"


def describe_outcome(outcome: Outcome) -> str:
    """Describe an outcome: the result, followed by the reason for a failure or by the size of the cluster."""
    change = _name_change(outcome)
    match outcome.outcome:
        case "refused":
            return f"{outcome.failure_reason}. No changes were made."
        case "rolled-back":
            return f"{change} was rolled back: {outcome.failure_reason}."
        case "failed":
            return f"{change} failed: {outcome.failure_reason}."
        case "unknown":
            cause = f" ({outcome.failure_reason})" if outcome.reason else ""
            return f"{change} ended with an outcome of a newer memberflow{cause}; use the same version as the workers."
        case "cancelled":
            verb = "Rolled back" if "rollback" in outcome.seconds else "Stopped"
            return f"{verb} {change}: {outcome.reason or 'cancelled'}."
    text = _describe_success(outcome)
    if (total := outcome.seconds.get("total")) is not None:
        text += f" ({format_seconds(total)})"
    if outcome.outcome in ("started", "added") or not outcome.voters:
        return f"{text}."
    size = pluralize(len(outcome.voters), "voter")
    if outcome.failure_tolerance is not None:
        size += f", failure tolerance {max(0, outcome.failure_tolerance)}"
    return f"{text}. {size}."


def _describe_success(outcome: Outcome) -> str:
    """Return what a successful or running change has done, without a final period."""
    kind = outcome.outcome
    old = _name_old_member(outcome)
    if outcome.was_already_replaced:
        return f"No changes: {old} was already replaced with {outcome.member} in {outcome.cluster}"
    is_voter = outcome.member in outcome.voters or outcome.member_id in outcome.voters
    text = _RESULTS[kind].format(
        cluster=outcome.cluster,
        member=outcome.member,
        old=old,
        change=_name_change(outcome),
        role="voter" if is_voter else "learner",
        changes=pluralize(len(outcome.changes), "change"),
    )
    if kind in ("promoted", "already-voter") and parse_change_id(outcome.workflow_id).operation == "replace":
        return f"Nothing to remove: {old} is not a member. {text}"
    if kind == "added" and "remove" in outcome.seconds:  # a replacement that removes the old member first
        return f"Removed {old}. {text}"
    return text


def _name_change(outcome: Outcome) -> str:
    """Name the change in a sentence. Unlike its workflow ID, the outcome knows the old member's name."""
    match parse_change_id(outcome.workflow_id).operation:
        case "replace":
            return f"the replacement of {_name_old_member(outcome)} with {outcome.member}"
        case "remove":
            return f"the removal of {_name_old_member(outcome)}"
    return describe_change(outcome.workflow_id)


def _name_old_member(outcome: Outcome) -> str:
    if outcome.old_member:
        return outcome.old_member
    return outcome.member if parse_change_id(outcome.workflow_id).operation == "remove" else "a member"
