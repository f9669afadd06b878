"""A change, the apply that makes the same change, and their dry runs agree on verdict, warnings and exit code."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import timedelta
from itertools import product
from unittest.mock import Mock

import pytest
from apply_scenarios import alter_status, auto_start_members, request, start_apply, wait_for_learner
from temporalio.client import WorkflowFailureError

from activities import preflight, status_checks
from memberflow.cli import dry_run
from memberflow.cli.terminal import output_mode
from memberflow.client.errors import DONE, REFUSED, USAGE, CommandError
from memberflow.client.outcomes import exit_code, read_final_outcome
from memberflow.client.runs import describe_run
from memberflow.membership.config.allow import Allow
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.errors import ClusterUnreachable, WrongCluster
from memberflow.membership.reasons.etcd_errors import EtcdError, Kind
from memberflow.payloads.apply import ApplyRequest
from memberflow.payloads.outcomes import Outcome
from memberflow.payloads.requests import ChangeRequest, JoinRequest, RemoveRequest, ReplaceRequest
from memberflow.settings import read_settings
from support.fake_etcd.scenarios import Scenario, url, wait_until_queued


@pytest.fixture
def plan(temporal, fake_worker, monkeypatch, capsys):
    """Return a function that makes a dry run as the CLI does, and returns its exit code and its JSON output."""

    async def connect():
        return temporal, replace(read_settings(), task_queue=fake_worker[1])

    async def run(change: ChangeRequest | ApplyRequest):
        command = dry_run.dry_run_apply if isinstance(change, ApplyRequest) else dry_run.dry_run_change
        capsys.readouterr()
        code = await command(change, verbose=False)
        return code, json.loads(capsys.readouterr().out.splitlines()[-1])

    monkeypatch.setattr(dry_run, "connect_with_worker", connect)
    monkeypatch.setattr(output_mode, "format", "json")
    monkeypatch.setattr(output_mode, "json_printed", False)
    return run


async def assert_would_attach(plan, change: ChangeRequest | ApplyRequest) -> None:
    code, output = await plan(change)
    assert code == DONE
    assert output["verdict"] == "go"
    assert [check["code"] for check in output["checks"]] == [Code.ALREADY_RUNNING]


async def test_dry_run_of_a_running_change_says_that_it_would_attach(make_scenario, plan):
    """The old member is gone, and the running replacement has no outcome yet that would explain why."""
    scenario = make_scenario(5)
    scenario.cluster.kill(scenario.member("etcd-3").id)
    new_member = {"cluster": scenario.name, "name": "etcd-9", "peer_urls": (url("etcd-9"),)}
    replacement = ReplaceRequest(old="etcd-3", **new_member)
    removal = RemoveRequest(cluster=scenario.name, member="etcd-2")
    await scenario.start(replacement)
    await wait_for_learner(scenario)
    await scenario.start(removal)
    await wait_until_queued(scenario, 1)
    await assert_would_attach(plan, replacement)
    await assert_would_attach(plan, JoinRequest(**new_member))
    await assert_would_attach(plan, removal)
    with pytest.raises(CommandError, match="already running with a different request") as caught:
        await plan(ReplaceRequest(old="etcd-4", **new_member))
    assert caught.value.exit_code == USAGE


async def test_dry_run_of_a_running_apply_says_that_it_would_attach(make_scenario, plan):
    scenario = make_scenario(3)
    await start_apply(scenario, "etcd-1", "etcd-2", "etcd-4")
    await wait_for_learner(scenario)
    await assert_would_attach(plan, request(scenario, "etcd-1", "etcd-2", "etcd-4"))
    with pytest.raises(CommandError, match="already running with a different request"):
        await plan(request(scenario, "etcd-1", "etcd-2", "etcd-5"))


# ---- Generated clusters ----


@dataclass(frozen=True)
class Case:
    """A cluster, and a change of its last voter or of the new member etcd-9."""

    operation: str
    size: int
    condition: str


CONDITIONS = (
    "healthy",
    "old etcd",
    "last voter down",
    "other voter down",
    "other voter diverged",
    "password without TLS",
    "password without TLS, host listed",
    "password without TLS, host allowed",
    "only endpoint is the last voter",
    "operation not allowed",
    "no permission",
)
OPERATIONS = ("join", "remove", "replace")
SIZES = (3, 4, 5)
# Pairwise: any two of an operation, a size and a condition occur together.
CASES = [
    Case(operation, SIZES[(i + j) % len(SIZES)], condition)
    for (i, operation), (j, condition) in product(enumerate(OPERATIONS), enumerate(CONDITIONS))
]


def deny_access() -> None:
    raise EtcdError(Kind.PermissionDenied, "etcdserver: permission denied", "PERMISSION_DENIED")


@pytest.fixture
def build(make_scenario, fake_worker, monkeypatch):
    """Return a function that builds the cluster of a case."""
    clusters, _ = fake_worker
    endpoints: dict[str, tuple[str, ...]] = {}
    monkeypatch.setattr(clusters, "endpoints", lambda name: endpoints.get(name, ()))
    monkeypatch.setattr(preflight, "RECHECK_DELAY", 0)

    def build_scenario(case: Case) -> Scenario:
        scenario = make_scenario(case.size)
        auto_start_members(scenario)
        last = scenario.member(f"etcd-{case.size}")
        endpoints[scenario.name] = tuple(member.row.client_urls[0] for member in scenario.cluster.voters())
        if case.condition.startswith("password without TLS"):
            alter_status(scenario, has_plaintext_auth=True)
        match case.condition:
            case "old etcd":
                alter_status(scenario, version="3.5.16")
            case "last voter down":
                scenario.cluster.kill(last.id)
            case "other voter down":
                scenario.cluster.kill(scenario.member("etcd-2").id)
            case "other voter diverged":
                scenario.member("etcd-2").revision_offset = -5
            case "password without TLS, host listed":
                endpoints[scenario.name] += ("http://etcd-9:2379",)
            case "password without TLS, host allowed":
                clusters.allows[scenario.name] = Allow(peer_urls=(url("etcd-9"),))
            case "only endpoint is the last voter":
                endpoints[scenario.name] = last.row.client_urls
            case "operation not allowed":
                clusters.allows[scenario.name] = Allow(operations=tuple(set(OPERATIONS) - {case.operation}))
            case "no permission":
                scenario.etcd.check_access = deny_access
        return scenario

    return build_scenario


def as_change(scenario: Scenario, case: Case) -> ChangeRequest:
    new_member = {"name": "etcd-9", "peer_urls": (url("etcd-9"),)}
    match case.operation:
        case "join":
            return JoinRequest(cluster=scenario.name, **new_member)
        case "remove":
            return RemoveRequest(cluster=scenario.name, member=f"etcd-{case.size}")
    return ReplaceRequest(cluster=scenario.name, old=f"etcd-{case.size}", **new_member)


def as_member_list(case: Case) -> list[str]:
    kept = case.size if case.operation == "join" else case.size - 1
    added = [] if case.operation == "remove" else ["etcd-9"]
    return [*(f"etcd-{number}" for number in range(1, kept + 1)), *added]


def codes(output: dict, verdict: str) -> list[str]:
    """Return the codes of a dry run's checks with this verdict, in order and without repetitions."""
    checks = (*output["checks"], *output.get("first", ()))
    return list(dict.fromkeys(check["code"] for check in checks if check["verdict"] == verdict))


def warning_codes(output: dict) -> list[str]:
    return sorted(check["code"] for check in output["checks"] if check["verdict"] == "warn")


async def outcome_of(scenario: Scenario, handle) -> Outcome:
    with suppress(WorkflowFailureError):
        await handle.result()
    return await read_final_outcome(scenario.client, await describe_run(scenario.client, handle))


@pytest.mark.parametrize("case", CASES, ids=lambda case: f"{case.operation}, {case.size} voters, {case.condition}")
async def test_apply_of_one_step_agrees_with_the_command(build, plan, case):
    for_change = build(case)
    for_apply = build(case)
    change_code, change_plan = await plan(as_change(for_change, case))
    apply_code, apply_plan = await plan(request(for_apply, *as_member_list(case)))
    assert apply_code == change_code
    assert apply_plan["verdict"] == change_plan["verdict"]
    if change_plan["verdict"] != "refuse":  # the checks stop at a refusal
        assert warning_codes(apply_plan) == warning_codes(change_plan)
    if change_plan["verdict"] == "wait":  # neither would end
        assert codes(apply_plan, "wait") == codes(change_plan, "wait")
        return

    change = await for_change.start(as_change(for_change, case))
    apply = await start_apply(for_apply, *as_member_list(case))
    change_outcome = await outcome_of(for_change, change)
    apply_outcome = await outcome_of(for_apply, apply)
    assert exit_code(change_outcome) == change_code
    assert exit_code(apply_outcome) == change_code
    assert change_outcome.failure == next(iter(codes(change_plan, "refuse")), None)
    assert apply_outcome.failure == next(iter(codes(apply_plan, "refuse")), None)
    assert sorted(apply_outcome.warning_codes) == sorted(change_outcome.warning_codes)
    assert set(change_outcome.warning_codes) <= set(warning_codes(apply_plan))
    is_list_too_short = len(as_member_list(case)) < 3  # which an apply reports before anything else
    assert apply_outcome.failure == ("TooFewVoters" if is_list_too_short else change_outcome.failure)


STATUS_CHECK_ERRORS = {
    "join": ClusterUnreachable("no member responds"),
    "remove": WrongCluster("the endpoints lead to another cluster"),
    "replace": EtcdError(Kind.AuthFailed, "etcdserver: authentication failed", "INVALID_ARGUMENT"),
}


@pytest.mark.parametrize("is_apply", [False, True], ids=["command", "apply"])
@pytest.mark.parametrize("operation", STATUS_CHECK_ERRORS)
async def test_failed_status_check_refuses_the_dry_run_like_the_command(build, plan, monkeypatch, operation, is_apply):
    monkeypatch.setattr(status_checks, "_FIRST_CHECK_TIMEOUT", timedelta(0))
    error = STATUS_CHECK_ERRORS[operation]
    case = Case(operation, 5, "healthy")
    scenario = build(case)
    scenario.etcd.check_status = Mock(side_effect=error)
    if is_apply:
        change = request(scenario, *as_member_list(case))
        handle = await start_apply(scenario, *as_member_list(case))
    else:
        change = as_change(scenario, case)
        handle = await scenario.start(change)
    outcome = await outcome_of(scenario, handle)
    assert exit_code(outcome) == REFUSED
    assert outcome.failure == error.name
    code, output = await plan(change)
    assert code == REFUSED
    assert codes(output, "refuse") == [error.name]


@pytest.mark.parametrize("is_apply", [False, True], ids=["command", "apply"])
async def test_dry_run_is_not_passed_by_a_running_change_that_may_still_be_refused(build, plan, is_apply):
    """The change stays in its preflight, where it retries the status check for a minute."""
    case = Case("join", 3, "healthy")
    scenario = build(case)
    scenario.etcd.check_status = Mock(side_effect=ClusterUnreachable("no member responds"))
    if is_apply:
        change = request(scenario, *as_member_list(case))
        await start_apply(scenario, *as_member_list(case))
    else:
        change = as_change(scenario, case)
        await scenario.start(change)
    code, output = await plan(change)
    assert code == REFUSED
    assert codes(output, "refuse") == ["ClusterUnreachable"]


async def test_dry_run_of_an_apply_warns_about_the_peer_url_of_every_new_member(make_scenario, plan):
    scenario = make_scenario(3)
    members = [{"name": f"etcd-{number}", "peer_urls": [url(f"etcd-{number}")]} for number in (1, 2, 3)]
    on_client_port = [{"name": name, "peer_urls": [f"http://{name}:2379"]} for name in ("etcd-4", "etcd-5")]
    for count in (1, 2):
        _, output = await plan(ApplyRequest(cluster=scenario.name, members=members + on_client_port[:count]))
        assert warning_codes(output).count(Code.SUSPICIOUS_PEER_URL) == count
