"""Starts a change or an apply, follows it on the terminal, and prints how it ended."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import aclosing
from datetime import timedelta
from pathlib import Path
from typing import Any

from temporalio.client import Client

from memberflow.cli.app import begun, command_line_text
from memberflow.cli.member_env import MemberEnvWriter
from memberflow.cli.progress import Display, describe_progress
from memberflow.cli.session import with_worker
from memberflow.cli.terminal import print_stderr, print_stdout, print_structured, spinner
from memberflow.client.change_status import ChangeStatus, outcome_so_far, read_change_status
from memberflow.client.errors import DONE, STILL_RUNNING, UNAVAILABLE, USAGE, CommandError
from memberflow.client.follow import TemporalUnavailable, follow
from memberflow.client.outcomes import exit_code
from memberflow.client.runs import Handle
from memberflow.client.start import start
from memberflow.messages.apply import ApplyRequest
from memberflow.messages.ids import describe_change, parse_change_id
from memberflow.messages.outcomes import Outcome
from memberflow.messages.requests import ChangeRequest
from memberflow.settings import Settings

# How a change ended, or where it stands.
_SENTENCES = {
    "promoted": "{member} votes in {cluster}",
    "already-voter": "{member} votes in {cluster} already",
    "removed": "{member} has left {cluster}",
    "already-removed": "{cluster} has no member {member}, so nothing is removed",
    "replaced": "{member} votes in {cluster}, and the old member has left",
    "applied": "{cluster} has the members of the list",
    "no-changes": "{cluster} has the members of the list already",
    "started": "{name} has started",
    "added": "{member} is added to {cluster} as a {role}",
    "rolled-back": "{name} is taken back",
    "cancelled": "{name} is cancelled",
    "refused": "Refused, nothing was changed",
    "failed": "{name} has failed",
}


async def change(
    request: ChangeRequest,
    *,
    no_wait: bool = False,
    until: str | None = None,
    timeout: timedelta | None = None,
    env_file: Path | None = None,
) -> int:
    """A command that makes a change, from its options to its exit code."""
    if no_wait and (until or env_file):
        raise CommandError(USAGE, "--no-wait returns before the handover is known", "use --until added instead")
    files = {request.subject: env_file} if env_file else {}
    env_writer = MemberEnvWriter(files)
    until = request.subject if until else ""
    connection = await with_worker("nothing was started")
    return await start_and_follow(
        connection, request, env_writer, command_line_text(), no_wait=no_wait, until=until, timeout=timeout
    )


async def start_and_follow(
    connection: tuple[Client, Settings],
    request: ChangeRequest | ApplyRequest,
    env_writer: MemberEnvWriter,
    again: str,
    *,
    no_wait: bool = False,
    until: str = "",
    timeout: timedelta | None = None,
) -> int:
    """
    Starts the change or attaches to it, follows it, and prints the result. Returns the exit code.

    `connection`: as `with_worker` returns it.
    `again`: the command to name when the wait ends early. It also writes the files that are still missing.
    `until`: only until this new member may be started. Empty: to the end.
    """
    client, settings = connection
    begun.has = None
    async with spinner(f"starting: {request.summary}"):
        handle, _ = await start(client, settings, request)
    if no_wait:
        return print_outcome(_started(await read_change_status(client, handle)), DONE)

    def enough(seen: ChangeStatus) -> bool:
        return bool(until) and not seen.end and env_writer.is_added(seen, until)

    seen = await follow_on_terminal(client, handle, timeout=timeout, look=env_writer.give, enough=enough)
    if seen and enough(seen):
        return print_outcome(env_writer.outcome(seen, until), DONE)
    if seen and seen.end and seen.end.verified is False:
        env_writer.warn_unwritten()
    return print_end(seen, again=again if env_writer.files.keys() - env_writer.given.keys() else "")


async def follow_on_terminal(
    client: Client,
    handle: Handle,
    *,
    timeout: timedelta | None = None,
    look: Callable[[Client, ChangeStatus], Awaitable[None]] | None = None,
    enough: Callable[[ChangeStatus], bool] = lambda _: False,
) -> ChangeStatus | None:
    """
    Shows the change until it ends, is far `enough`, or the wait ends. `look` also gets every look.

    Returns the last look. None when Temporal never answered.
    """
    last, begun.has = None, True
    with Display() as display:
        async with aclosing(follow(client, handle, timeout)) as sights:
            async for seen in sights:
                display.show(seen)
                if isinstance(seen, TemporalUnavailable):
                    continue
                last = seen
                if look:
                    await look(client, seen)
                if enough(seen):
                    break
    return last


def print_end(
    seen: ChangeStatus | None, again: str = "", why: str = "The time is over, and the change is open: "
) -> int:
    """
    Prints the end of a change, or its state when the wait ended. Returns the exit code.

    `again`: the command that follows the change. Empty: `memberflow watch`. `why`: why the wait ended.
    Raises CommandError with UNAVAILABLE for no look: Temporal never answered.
    """
    if seen is None:
        raise CommandError(UNAVAILABLE, "Temporal did not answer before the wait ended", "the change goes on")
    if seen.end:
        return print_outcome(seen.end, exit_code(seen.end))
    return print_outcome(_started(seen, again), STILL_RUNNING, place=f"{why}{describe_progress(seen)}")


def _started(seen: ChangeStatus, again: str = "") -> Outcome:
    """The outcome of a change that goes on, with the command that follows it."""
    outcome = outcome_so_far(seen)
    watch = again or f"memberflow watch {' '.join(parse_change_id(outcome.workflow_id)[::2]).rstrip()}"
    return outcome if outcome.hint else outcome.model_copy(update={"hint": f"`{watch}` follows it"})


def print_outcome(outcome: Outcome, code: int, place: str = "") -> int:
    """
    Prints an outcome, on stdout when it is the wanted one. Returns the exit code.

    `place`: the first sentence, instead of the outcome's own.
    """
    if print_structured(as_object(outcome), names=[outcome.workflow_id]):
        return code
    show = print_stdout if code == DONE else print_stderr
    show(place or describe_outcome(outcome))
    for change in outcome.changes:
        show(f"  {change}", 4)
    for warning in outcome.warnings:
        show(f"  warning  {warning}", 11)
    if hint := outcome.hint or _afterwards(outcome):
        show(f"Next: {hint}")
    return code


def _afterwards(outcome: Outcome) -> str:
    """The next step on other machines, after a member has left or was taken back. Empty where none has."""
    if outcome.outcome in ("cancelled", "rolled-back") and outcome.attempts.get("add"):
        return f"if etcd has run for {outcome.member}, empty its data directory before it joins again"
    if outcome.outcome not in ("removed", "replaced", "applied"):
        return ""
    return f"give the clients of etcd its endpoints of today: `memberflow status {outcome.cluster} -o endpoints`"


def as_object(outcome: Outcome) -> dict[str, Any]:
    """The outcome without the fields that do not apply. The member's ID is always there, and may be null."""
    shown = outcome.model_dump(mode="json", exclude_none=True)
    return {**outcome.model_dump(include={"cluster", "member", "member_id"}), **shown}


def describe_outcome(outcome: Outcome) -> str:
    """The outcome and its reason in one sentence, and the voters behind it."""
    kind = outcome.outcome
    name = describe_change(outcome.workflow_id)
    told = {"cluster": outcome.cluster, "member": outcome.member, "name": name[0].upper() + name[1:]}
    text = _SENTENCES[kind].format(**told, role="voter" if outcome.member_id in outcome.voters else "learner")
    if kind == "added" and "remove" in outcome.seconds:  # a replacement, in which the old member goes first
        text = f"The old member has left, and {text}"
    if outcome.reason and outcome.reason.startswith(kind):
        return text.replace(kind, outcome.reason, 1) + "."
    if outcome.reason and kind != "started":
        return f"{text}: {outcome.why}."
    total = outcome.seconds.get("total")
    text += "." if total is None else f" ({total:.1f} s)."
    voters = outcome.voters if kind != "added" else ()  # they are as before
    return f"{text} {len(voters)} voters: {', '.join(voters)}." if voters else text
