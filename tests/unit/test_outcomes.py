"""Tests for reading outcomes across versions."""

from __future__ import annotations

from memberflow.messages.outcomes import Outcome

KNOWN = {"cluster": "prod", "member": "etcd-4", "outcome": "promoted", "workflow_id": "w", "run_id": "r"}


def test_outcome_with_unknown_field_can_be_read():
    """A new field must not turn a successful change into a failure."""
    newer = Outcome.model_validate({**KNOWN, "one_field_more": 1})
    assert newer == Outcome.model_validate(KNOWN)
