"""The steps of a change, in the words that both the CLI and the Temporal UI show."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from enum import Enum


class UIStep(Enum):
    """A line of progress output. The values are the line's text."""

    PREFLIGHT = "Running preflight checks"
    LOCK = "Waiting for the cluster lock"
    ADD = "Adding {new} as a learner"
    START = "Waiting for {new} to start"
    SYNC = "Syncing {new}"
    PROMOTE = "Promoting {new}"
    VERIFY_VOTER = "Verifying that {new} is a voter"
    MOVE_LEADER = "Moving leadership away from {old}"
    REMOVE = "Removing {old}"
    ROLLBACK = "Rolling back: removing learner {new}"


#: The stage that proves a step has begun. The sync stage covers both START and SYNC, so only a promotion proves SYNC.
STAGE_OF_STEP = {
    UIStep.PREFLIGHT: "preflight",
    UIStep.ADD: "add",
    UIStep.START: "sync",
    UIStep.SYNC: "promote",
    UIStep.PROMOTE: "promote",
    UIStep.MOVE_LEADER: "move-leader",
    UIStep.REMOVE: "remove",
    UIStep.ROLLBACK: "rollback",
}
# By the current step: the one before it, which has run although its stage has not finished yet.
_IMPLIED_STEP = {UIStep.SYNC: UIStep.START, UIStep.PROMOTE: UIStep.SYNC}


@dataclass(frozen=True)
class StepList:
    """The steps of one change, in execution order."""

    operation: str
    #: The member in the workflow ID: the new member, or the member given to `remove`.
    member: str
    #: None for a join, and until the preflight has identified the old member.
    old_member: str | None = None
    remove_first: bool = False

    @property
    def steps(self) -> list[UIStep]:
        join = [UIStep.ADD, UIStep.START, UIStep.SYNC, UIStep.PROMOTE, UIStep.VERIFY_VOTER, UIStep.ROLLBACK]
        removal = [UIStep.MOVE_LEADER, UIStep.REMOVE]
        if self.remove_first:
            return [UIStep.PREFLIGHT, UIStep.LOCK, *removal, *join]
        return [UIStep.PREFLIGHT, UIStep.LOCK, *join, *removal]

    @property
    def numbered(self) -> list[UIStep]:
        """The steps that every such join or replacement goes through. A removal has only one, so it has no number."""
        if self.operation == "remove":
            return []
        join = [UIStep.ADD, UIStep.START, UIStep.SYNC, UIStep.PROMOTE]
        if self.operation == "replace" and self.old_member:
            return [UIStep.REMOVE, *join] if self.remove_first else [*join, UIStep.REMOVE]
        return join

    def title(self, step: UIStep) -> str:
        """Return the step's line, such as `[1/4] Adding etcd-4 as a learner`."""
        title = step.value.format(new=self.member, old=self.old_member or self.member)
        numbered = self.numbered
        return f"[{numbered.index(step) + 1}/{len(numbered)}] {title}" if step in numbered else title

    def before(self, current: UIStep | None, finished_stages: Collection[str]) -> list[UIStep]:
        """Return the steps that ran before `current`, or all that ran if it is None."""
        steps = self.steps
        implied = None
        if current:
            steps = steps[: steps.index(current)]
            implied = _IMPLIED_STEP.get(current)
        return [step for step in steps if STAGE_OF_STEP.get(step) in finished_stages or step is implied]
