"""The result of the `progress` query, and its rendering in the Temporal UI."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal

from memberflow.membership.model.status import SyncProgress
from memberflow.membership.reasons.escaping import escape_markdown
from memberflow.membership.reasons.failures import runbook_link
from memberflow.membership.reasons.reason import Reason
from memberflow.payloads.outcomes import Outcome

Stage = Literal[
    "preflight",
    "lock",
    "add",
    "sync",
    "promote",
    "verify-promotion",
    "move-leader",
    "remove",
    "verify-removal",
    "rollback",
    "apply",
    "ended",
    "unknown",  # a stage of a newer worker
]


@dataclass(frozen=True)
class ChangeView:
    """The current state of a change, as returned by the `progress` query."""

    #: A one-line summary, such as "Add etcd-4 to prod".
    summary: str
    stage: Stage
    operation: str = ""
    #: The stages that the change goes through if it succeeds.
    stages: tuple[Stage, ...] = ()
    #: What the change is waiting for. Empty if it is not waiting.
    waiting_for: str = ""
    #: The `Code` of that wait. Empty if the change is not waiting.
    wait_code: str = ""
    #: The name of the member being removed, or its ID if it has no name. Empty for a join, and before the preflight.
    old_member: str = ""
    #: Whether a replacement removes the old member before it adds the new one.
    remove_first: bool = False
    #: Whether the change is waiting for approval with `memberflow resume`.
    held: bool = False
    #: The ID of the member being added or removed, in hex. Empty until it is known.
    member_id: str = ""
    #: The machine on which `memberflow exec` may start the new member. Empty until one has claimed it.
    claimed_by: str = ""
    #: The names of the voters (IDs for unnamed ones) as of the last status check. Empty before the first one.
    voters: tuple[str, ...] = ()
    #: etcd flags that the new member needs to match the voters. They cannot be part of the member env, because etcd
    #: exits if an option is set both as a flag and as an environment variable.
    flags: tuple[str, ...] = ()
    #: The most recent progress reported by a wait. None if there has been none.
    progress: SyncProgress | None = None
    #: The number of requests sent to etcd for each step.
    attempts: dict[str, int] = field(default_factory=dict)
    #: The duration of each completed stage, in seconds.
    seconds: dict[str, float] = field(default_factory=dict)
    warnings: tuple[Reason, ...] = ()
    #: For an apply, a description of each completed change.
    changes: tuple[str, ...] = ()
    #: The outcome. None while the change is running.
    end: Outcome | None = None


def render_details(view: ChangeView) -> str:
    """
    Render a change as Markdown for the User Metadata tab of the Temporal UI. Untrusted text is escaped.

    The stages are a list rather than a table, because the UI renders table columns with no space between them.
    """
    lines = [f"### {escape_markdown(view.summary)}", "", *_render_stages(view)]
    if view.changes:
        lines += ["", "**Completed changes:**", *(f"- {escape_markdown(change)}" for change in view.changes)]
    if view.end:
        lines += _render_outcome(view.end)
    if view.waiting_for:
        lines += ["", f"**Waiting for:** {_with_code(view.waiting_for, view.wait_code)}"]
    if view.progress and (sync_progress := _describe_sync_progress(view.progress)):
        lines += ["", f"**Sync:** {sync_progress} (see *Pending Activities* for live progress)"]
    if view.member_id:
        lines += ["", f"**Member ID:** {view.member_id}"]
    if view.attempts:
        lines += ["", "**Requests sent:** " + ", ".join(f"{step} {count}" for step, count in view.attempts.items())]
    if view.warnings:
        lines += ["", "**Warnings:**", *(f"- {_render_warning(warning)}" for warning in view.warnings)]
    return "\n".join(lines)


def _render_stages(view: ChangeView) -> list[str]:
    """List the expected stages, followed by any others that have run, such as a rollback."""
    current = f"- **{view.stage}: in progress**"
    lines = []
    for stage in view.stages:
        if stage == view.stage:
            lines.append(current)
        elif stage in view.seconds:
            lines.append(f"- {stage}: done in {view.seconds[stage]:.1f}s")
        else:
            lines.append(f"- {stage}")
    lines += [f"- {stage}: took {seconds:.1f}s" for stage, seconds in view.seconds.items() if stage not in view.stages]
    if view.stage not in view.stages and view.stage != "ended":
        lines.append(current)
    return lines


def _render_outcome(outcome: Outcome) -> list[str]:
    lines = ["", f"**Outcome:** {_with_code(outcome.outcome, outcome.failure)}"]
    if outcome.reason:
        lines += ["", f"**Reason:** {escape_markdown(outcome.reason)}"]
    if outcome.hint:
        lines += ["", f"**Next:** {escape_markdown(outcome.hint)}"]
    if outcome.failure:
        lines += ["", f"**Runbook:** `{runbook_link(outcome.failure)}`"]
    return lines


def _render_warning(warning: Reason) -> str:
    text = _with_code(warning.message, warning.code)
    return f"{text}. Next: {escape_markdown(warning.hint)}" if warning.hint else text


def _with_code(message: str, code: str | None) -> str:
    """Escape a message and append its reason code, if it has one."""
    return f"{escape_markdown(message)} (`{escape_markdown(code)}`)" if code else escape_markdown(message)


def _describe_sync_progress(progress: SyncProgress) -> str:
    """Describe a learner's progress, or return "" if it is unknown. A snapshot has only a size and an elapsed time."""
    if progress.percent is not None:
        eta = f", about {progress.eta:.0f}s remaining" if progress.eta else ""
        return f"{progress.percent:.1f}% of the leader's log (index {progress.match} of {progress.target}){eta}"
    if progress.snapshot_size is not None:
        return f"receiving a {progress.snapshot_size / 1e6:.1f} MB snapshot, {progress.elapsed:.0f}s elapsed"
    return ""
