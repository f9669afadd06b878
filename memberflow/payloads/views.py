"""The result of the `progress` query, and its rendering in the Temporal UI."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Literal

from memberflow.membership.config.duration import format_duration
from memberflow.membership.model.member_env import RequiredFlag
from memberflow.membership.model.status import SyncProgress
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.documentation import runbook_heading
from memberflow.membership.reasons.escaping import escape_markdown
from memberflow.membership.reasons.reason import Reason
from memberflow.payloads.ids import APPLY
from memberflow.payloads.outcomes import Outcome
from memberflow.payloads.step_list import StepList, UIStep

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


_LOCK_WAITS = {Code.QUEUED, Code.LOCK_GRACE_PERIOD, Code.PAUSED}
# A deadline that is further away than this many seconds is shown with its date.
_MAX_TIMEOUT_WITHOUT_DATE = 12 * 3600


@dataclass(frozen=True)
class StartDeadline:
    """When a change stops waiting for its new member to start. Time without a worker can postpone that."""

    #: A Unix time, on the Temporal server's clock.
    at: float
    #: The policy key that sets the deadline, and its value in seconds.
    key: str
    timeout: float

    def format_time(self, zone: tzinfo | None = None) -> str:
        """Return the time of day, such as "14:05:09 UTC", in `zone` or else in this machine's time zone."""
        date = "%Y-%m-%d " if self.timeout > _MAX_TIMEOUT_WITHOUT_DATE else ""
        return datetime.fromtimestamp(self.at, UTC).astimezone(zone).strftime(f"{date}%H:%M:%S %Z")

    def isoformat(self) -> str:
        return datetime.fromtimestamp(self.at, UTC).isoformat(timespec="seconds")

    def describe(self, zone: tzinfo | None = None) -> str:
        """Return a phrase such as "until 14:05:09 UTC (start_timeout is 10m)"."""
        return f"until {self.format_time(zone)} ({self.key} is {format_duration(timedelta(seconds=self.timeout))})"


@dataclass(frozen=True)
class ChangeView:
    """The current state of a change, as returned by the `progress` query."""

    #: A one-line summary, such as "Add etcd-4 to prod".
    summary: str
    stage: Stage
    operation: str = ""
    #: The member in the workflow ID. Empty for an apply.
    member: str = ""
    #: What the change is waiting for. Empty if it is not waiting.
    waiting_for: str = ""
    #: The `Code` of that wait. Empty if the change is not waiting.
    wait_code: str = ""
    #: By when the new member has to start. None outside the sync stage.
    start_deadline: StartDeadline | None = None
    #: The name of the member being removed, or its ID if it has no name. Empty for a join, and before the preflight.
    old_member: str = ""
    #: Whether a replacement removes the old member before it adds the new one.
    remove_first: bool = False
    #: Whether the new member has a peer URL of the old member, or may have, because an earlier run removed that.
    may_reuse_machine: bool = False
    #: Whether the change is waiting for approval with `memberflow resume`.
    held: bool = False
    #: The ID of the member being added or removed, in hex. Empty until it is known.
    member_id: str = ""
    #: The machine on which `memberflow exec` may start the new member. Empty until one has claimed it.
    claimed_by: str = ""
    #: These four are as in an outcome: as of the last status check, and empty or None before the first one.
    cluster_id: str | None = None
    voters: tuple[str, ...] = ()
    voter_urls: tuple[str, ...] = ()
    failure_tolerance: int | None = None
    #: etcd flags that the new member needs to match the voters. They cannot be part of the member env, because etcd
    #: exits if an option is set both as a flag and as an environment variable.
    flags: tuple[RequiredFlag, ...] = ()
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

    def current_step(self, progress: SyncProgress | None, wait_code: str) -> UIStep | None:
        """
        Return the step in progress. None if the change has ended, or if this version does not know its stage.

        The arguments are passed in because a heartbeat has more recent values than the view.
        """
        has_started = progress is not None and progress.phase not in ("not started", "unknown")
        return {
            "preflight": UIStep.PREFLIGHT,
            "lock": UIStep.LOCK if wait_code in _LOCK_WAITS else UIStep.PREFLIGHT,
            "add": UIStep.ADD,
            "sync": UIStep.SYNC if has_started or "promote" in self.seconds else UIStep.START,
            "promote": UIStep.PROMOTE,
            "verify-promotion": UIStep.PROMOTE if "promote" in self.seconds else UIStep.VERIFY_VOTER,
            "move-leader": UIStep.MOVE_LEADER,
            "remove": UIStep.REMOVE,
            "verify-removal": UIStep.REMOVE,
            "rollback": UIStep.ROLLBACK,
        }.get(self.stage)


def render_details(view: ChangeView) -> str:
    """
    Render a change as Markdown for the User Metadata tab of the Temporal UI. Untrusted text is escaped.

    The steps are a list rather than a table, because the UI renders table columns with no space between them.
    """
    lines = [f"### {escape_markdown(view.summary)}"]
    if view.operation != APPLY:
        lines += ["", *_render_steps(view)]
    if view.changes:
        lines += ["", "**Completed changes:**", *(f"- {escape_markdown(change)}" for change in view.changes)]
    if view.end:
        lines += _render_outcome(view.end)
    if view.waiting_for:
        lines += ["", f"**Waiting for:** {_with_code(view.waiting_for, view.wait_code)}"]
    if view.progress:
        lines += _render_progress(view.progress)
    if view.member_id:
        lines += ["", f"**Member ID:** {view.member_id}"]
    if view.attempts:
        lines += ["", "**Requests sent:** " + ", ".join(f"{step} {count}" for step, count in view.attempts.items())]
    if view.seconds:
        lines += ["", "**Durations:** " + ", ".join(f"{stage} {took:.1f}s" for stage, took in view.seconds.items())]
    if view.warnings:
        lines += ["", "**Warnings:**", *(f"- {_render_warning(warning)}" for warning in view.warnings)]
    return "\n".join(lines)


def _render_steps(view: ChangeView) -> list[str]:
    """List the steps that have run, the current one, and those that are still ahead."""
    step_list = StepList(view.operation, view.member, view.old_member or None, view.remove_first)
    current = view.current_step(view.progress, view.wait_code)

    def title(step: UIStep) -> str:
        return escape_markdown(step_list.title(step))

    states = _states_of_past_steps(view, step_list.before(current, view.seconds), current)
    lines = [f"- {title(step)}: {state}" for step, state in states.items()]
    if current is None:
        return lines
    if current is UIStep.START and view.start_deadline:
        lines.append(f"- **{title(current)}: {view.start_deadline.describe(UTC)}**")
    else:
        lines.append(f"- **{title(current)}: in progress**")
    if current is not UIStep.ROLLBACK:
        ahead = step_list.steps[step_list.steps.index(current) + 1 :]
        lines += [f"- {title(step)}" for step in ahead if step in step_list.numbered]
    return lines


def _states_of_past_steps(view: ChangeView, past: list[UIStep], current: UIStep | None) -> dict[UIStep, str]:
    """Return how each step that has run came to its end: done, stopped or ended."""
    states = dict.fromkeys(past, "done")
    forward_steps = [step for step in past if step is not UIStep.ROLLBACK]
    has_stopped = current is UIStep.ROLLBACK or bool(view.end and view.end.failure)
    if has_stopped and forward_steps:
        states[forward_steps[-1]] = "stopped"
    if UIStep.ROLLBACK in past and view.end and view.end.outcome not in ("rolled-back", "cancelled"):
        states[UIStep.ROLLBACK] = "ended"  # the outcome says whether the learner is gone
    return states


def _render_progress(progress: SyncProgress) -> list[str]:
    lines = []
    if progress.hint:
        first, *others = map(escape_markdown, progress.hint.splitlines())
        lines += ["", f"**Next:** {first}", *(f"- {line}" for line in others)]
    if description := _describe_sync_progress(progress):
        lines += ["", f"**Sync:** {description} (see *Pending Activities* for live progress)"]
    return lines


def _render_outcome(outcome: Outcome) -> list[str]:
    lines = ["", f"**Outcome:** {_with_code(outcome.outcome, outcome.failure)}"]
    if outcome.reason:
        lines += ["", f"**Reason:** {escape_markdown(outcome.reason)}"]
    if outcome.hint:
        lines += ["", f"**Next:** {escape_markdown(outcome.hint)}"]
    heading = runbook_heading(outcome.failure) if outcome.failure else None
    if heading:
        lines += ["", f'**Runbook:** section "{heading}"']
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
