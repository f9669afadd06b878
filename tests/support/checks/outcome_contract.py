"""The rules that `docs/reference.md` states for the fields of an outcome and for exit codes, as assertions."""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from memberflow.payloads.outcomes import Outcome
from support.checks.json_fields import REFERENCE
from support.harness.core import Cluster, CommandResult


def documented_rows(heading: str) -> dict[str, list[str]]:
    """Return the other cells of each table row under a heading, by each of the values in its first cell."""
    section = REFERENCE.read_text().partition(f"\n{heading}\n")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| (\[?`.+?) \| (.+) \|$", section, re.MULTILINE)
    return {key: rest.split(" | ") for first, rest in rows for key in re.findall(r"`(.+?)`", first)}


def documented_exit_codes() -> dict[str, set[int]]:
    """Return the exit codes of a command that starts or watches a change, by the value of `outcome`."""
    rows = documented_rows("### Values of `outcome`")
    return {kind: set(map(int, re.findall(r"\d+", cells[-1]))) for kind, cells in rows.items()}


@dataclass
class Contract:
    """Runs commands on a healthy cluster, and checks each outcome against the reference and against etcd."""

    cluster: Cluster

    def run(self, *args: str) -> CommandResult:
        return self.cluster.harness.run(*args, "--json", timeout=120)

    def expect(self, args: tuple[str, ...], kind: str, code: int, failure: str | None = None) -> dict[str, Any]:
        """Run a command, assert how it ends, and return its outcome."""
        result = self.run(*args)
        assert result.json.get("outcome") == kind, result
        assert result.code == code, result
        assert result.json.get("failure") == failure, result
        if args[0] != "cancel":
            assert code in documented_exit_codes()[kind]
        self.check(result.json)
        return result.json

    def check(self, outcome: dict[str, Any]) -> None:
        """Assert every rule for the fields of an outcome."""
        _check_shape(outcome)
        _check_result(outcome)
        self._check_request(outcome)
        has_checked_status = outcome["attempts"] or outcome["seconds"].keys() - {"total"} or "cluster_id" in outcome
        if has_checked_status:
            self._check_cluster(outcome)
        else:
            assert outcome["voters"] == []
            assert outcome["voter_urls"] == []
            assert "failure_tolerance" not in outcome

    def _check_request(self, outcome: dict[str, Any]) -> None:
        _, cluster, operation, *member = outcome["workflow_id"].split(":")
        assert outcome["cluster"] == cluster == self.cluster.name
        if outcome["run_id"]:
            assert outcome["member"] == "".join(member)
            execution = self.cluster.harness.describe(outcome["workflow_id"])["workflowExecutionInfo"]["execution"]
            assert outcome["run_id"] == execution["runId"]
        else:
            assert operation == "apply"
        assert ("old_member" in outcome) == (operation in ("remove", "replace")), outcome
        if operation == "apply":
            assert outcome["member_id"] is None
            assert outcome["attempts"] == {}
            assert "verified" not in outcome
        else:
            assert outcome["changes"] == []
        if outcome["attempts"]:
            assert re.fullmatch("[0-9a-f]+", outcome["member_id"])

    def _check_cluster(self, outcome: dict[str, Any]) -> None:
        voters = [member for member in self.cluster.member_list() if not member.isLearner]
        assert re.fullmatch("[0-9a-f]+", outcome.get("cluster_id", "")), outcome
        assert outcome["voters"] == sorted(voter.name for voter in voters)
        assert sorted(outcome["voter_urls"]) == sorted(url for voter in voters for url in voter.clientURLs)
        assert outcome.get("failure_tolerance") in range((len(voters) + 1) // 2), outcome


def _check_shape(outcome: dict[str, Any]) -> None:
    """Assert that the fields are the documented ones with their types, and that only `member_id` is ever null."""
    parsed = Outcome.model_validate(outcome).model_dump(mode="json")
    documented = documented_rows("## Outcomes").keys() - documented_exit_codes().keys()
    assert outcome == {name: parsed[name] for name in documented if parsed[name] is not None or name == "member_id"}
    assert {name for name, value in outcome.items() if value == ""} <= {"member", "run_id"}, outcome


def _check_result(outcome: dict[str, Any]) -> None:
    reason_codes = documented_rows("## Reason codes")
    is_running = outcome["outcome"] in ("started", "added")
    has_failed = outcome["outcome"] in ("refused", "rolled-back", "cancelled", "failed")
    assert ("failure" in outcome) == has_failed, outcome
    if has_failed:
        assert outcome["failure"] in documented_rows("## Failure codes")
    assert ("reason" in outcome) == (has_failed or "wait_code" in outcome), outcome
    if "wait_code" in outcome:
        assert is_running
        assert outcome["wait_code"] in reason_codes
    if "start_deadline" in outcome:
        assert is_running
        assert datetime.fromisoformat(outcome["start_deadline"]).tzinfo
    if is_running:
        assert "memberflow watch" in outcome["hint"] or "memberflow apply" in outcome["hint"]
    elif outcome["run_id"]:
        assert "total" in outcome["seconds"]
    if outcome.get("failure") != "InDoubt":
        assert outcome["in_doubt"] == []
    assert len(outcome["warning_codes"]) == len(outcome["warnings"])
    assert set(outcome["warning_codes"]) <= reason_codes.keys()
