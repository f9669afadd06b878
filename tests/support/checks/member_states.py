"""What `memberflow status` and a refused change report."""

from __future__ import annotations

from typing import Any

from memberflow.membership.reasons.failures import Failure


def status_json(harness, cluster) -> dict[str, Any]:
    result = harness.run("status", cluster.name, "--json")
    assert result.code == 0, result
    return result.json


def states_in(status: dict[str, Any]) -> dict[str, str]:
    """Return each member's state in the output of `memberflow status --json`, by name."""
    return {member["name"]: member["state"] for member in status["status"]["members"]}


def states(harness, cluster) -> dict[str, str]:
    return states_in(status_json(harness, cluster))


def warning(status: dict[str, Any], code: str) -> dict[str, str]:
    """Return the only warning with this code."""
    [found] = [entry for entry in status["warnings"] if entry["code"] == code]
    return found


def assert_refused(result, failure: Failure) -> None:
    assert result.code == 5, result
    assert failure in result.stdout, result
