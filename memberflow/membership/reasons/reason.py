"""Reasons: why a change waits, warns, is refused or fails."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(frozen=True)
class Reason:
    """
    A human-readable message with a machine-readable code, in the manner of a Kubernetes condition.

    Programs, including memberflow itself, must branch on `code` only. The wording of `message` and `hint` may change
    in any release.
    """

    message: str
    #: What the operator should do next. Empty if no action is needed.
    hint: str = ""
    #: A stable CamelCase identifier: a `Code` for waits and warnings, or a `Failure` or an etcd error name otherwise.
    code: str = ""
    #: The ID of the foreign learner that a wait or a warning is about. Empty if it has another cause.
    foreign_learner_id: str = field(default="", kw_only=True)

    def __str__(self) -> str:
        return f"{self.message} ({self.code})" if self.code else self.message
