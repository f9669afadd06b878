"""The option --dry-run: what a change would do, or why not. It starts nothing."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict

from temporalio.client import Client

from memberflow.cli.session import with_worker
from memberflow.cli.terminal import print_findings, print_stdout, print_structured, spinner
from memberflow.client.errors import DONE, REFUSED
from memberflow.client.inspect import run_inspection
from memberflow.membership.checks import Check, refusal
from memberflow.messages.apply import ApplyPlan, ApplyRequest
from memberflow.messages.requests import ChangeRequest, Plan, PlanRequest
from memberflow.settings import Settings

_CAN = {
    "join": "{name} can join {cluster}",
    "remove": "{name} can leave {cluster}",
    "replace": "{name} can replace {old} in {cluster}",
}
_WORDS = {"ok": "fine", "warn": "warning", "wait": "waits", "refuse": "refused"}


async def plan_change(request: ChangeRequest, *, verbose: bool) -> int:
    """
    Prints whether a change would run, and its unusual checks.

    Returns DONE when it would run, now or after a wait. Returns REFUSED when it would be refused.
    """
    client, settings = await with_worker()
    async with spinner(f"asking a worker about {request.cluster}"):
        plan = await ask_plan(client, settings, request)
    if not print_structured({**asdict(plan), "checks": _shown(plan.checks), "verdict": _verdict(plan.checks) or "go"}):
        found = {check.name: check.verdict.message for check in plan.checks}
        can = _CAN[request.operation].format(name=request.subject, old=request.leaving, cluster=request.cluster)
        done = next((found[name] for name in ("old member", "removal", "join", "member") if name in found), can)
        _print(f"{can} now: {found['spare']}" if "spare" in found else done, plan.checks, verbose=verbose)
    return _code(plan.checks)


async def plan_apply(request: ApplyRequest, *, verbose: bool) -> int:
    """As `plan_change`, for an apply. Its first change is also checked by itself: another one may have the turn."""
    client, settings = await with_worker()
    async with spinner(f"asking a worker about {request.cluster}"):
        plan: ApplyPlan = await run_inspection(
            client, settings, "PlanApply", lambda: ApplyPlan, request, cluster=request.cluster
        )
        first: tuple[Check, ...] = ()
        if plan.steps and _verdict(plan.checks) != "refuse":
            first = (await ask_plan(client, settings, request.change(plan.steps[0]))).checks
    checks = (*plan.checks, *(check for check in first if check not in plan.checks))
    verdict = _verdict(checks) or ("go" if plan.steps else "no-changes")
    shown = {"checks": _shown(plan.checks), "first": _shown(first), "verdict": verdict}
    if print_structured({**asdict(plan), **shown}):
        return _code(checks)
    needs = (
        f"{request.cluster} needs {len(plan.steps)} change{'s' * (len(plan.steps) > 1)} to have the members of the list"
    )
    _print(needs if plan.steps else f"{request.cluster} has the members of the list already", checks, verbose=verbose)
    for number, step in enumerate(plan.steps, 1):
        print_stdout(f"  {number}. {step.what}{f': {step.why}' if step.why else ''}", 5)
    return _code(checks)


async def ask_plan(client: Client, settings: Settings, request: ChangeRequest) -> Plan:
    """The preflight of a change, by a worker. Raises CommandError where there is no answer."""
    sent = PlanRequest(operation=request.operation, request=request.model_dump(mode="json"))
    return await run_inspection(client, settings, "PlanChange", lambda: Plan, sent, cluster=request.cluster)


def _verdict(checks: Sequence[Check]) -> str:
    """refuse or wait. Empty: the change would run now."""
    return next((verdict for verdict in ("refuse", "wait") if any(c.verdict.kind == verdict for c in checks)), "")


def _shown(checks: Sequence[Check]) -> list[dict[str, str]]:
    """The checks for another program."""
    named = [(check.name, check.verdict) for check in checks]
    return [
        {"name": name, "verdict": v.kind, "reason": v.message, "hint": v.hint, "failure": v.code} for name, v in named
    ]


def _code(checks: Sequence[Check]) -> int:
    return REFUSED if _verdict(checks) == "refuse" else DONE


def _print(good: str, checks: Sequence[Check], *, verbose: bool) -> None:
    """The answer, the next step, and the checks that are not fine. `good`: the answer where nothing is in the way."""
    decisive = next((check for check in checks if check.verdict.kind == _verdict(checks)), None)
    if refused := refusal(checks):
        print_stdout(f"Refused: {refused}.")
        if refused.hint:
            print_stdout(f"Next: {refused.hint}")
    else:
        print_stdout(f"It would wait first: {decisive.verdict.message}." if decisive else f"{good}.")
    others = [
        (_WORDS[c.verdict.kind], f"{c.name}: {c.verdict.message}", c.verdict.hint) for c in checks if c is not decisive
    ]
    print_findings(others, verbose=verbose)
