"""
An operator who follows the hints keeps the quorum.

The clusters are the model check's: the real status check observes them, and its oracle says what a stop does to them.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from dataclasses import replace
from functools import cache
from itertools import combinations

import pytest
from status_builders import preflight_facts

from memberflow.membership.config.policy import Policy
from memberflow.membership.desired_state import plan_changes
from memberflow.membership.model.requested_change import RequestedChange
from memberflow.membership.model.status import ClusterStatus, Member
from memberflow.membership.model.verdicts import Refuse, Wait, first_refusal
from memberflow.membership.preflight.checks import run_preflight
from memberflow.membership.preflight.plan import check_each_change
from memberflow.membership.reasons.reason import Reason
from memberflow.membership.rules.cluster import diagnose
from memberflow.payloads.apply import ApplyRequest, DesiredMember
from support.repository import ROOT
from tools.model_check import oracle
from tools.model_check.observation import Observation
from tools.model_check.worlds import LEADER, Condition, Fault, Flaw, Loss, World, worlds

NEW_URLS = ("http://10.0.1.1:2380",)
STOP_ADVICE = re.compile(r"stop etcd on m(\d)")
# Every other use of the verb. It may refer to writes, to a join, or to the `ok-to-stop` command.
OTHER_STOP = re.compile(r"(?<!writes may )(?<!ok-to-)\bstop(?:ped)?\b(?! all writes| a waiting join| etcd on m\d)")
# One fault for each state that a voter can be in, and the loss of the evidence that tells `down` from `unknown`.
FAULTS = {
    Condition.DEAD,
    Condition.NOT_STARTED,
    Condition.CUT_OFF,
    Condition.DEFRAGMENTING,
    Condition.BLOCKED,
    Condition.REPLAYING,
    Condition.DIVERGED,
    Flaw.CORRUPT,
    Loss.HIDDEN,
    Loss.DEBUG_VARS,
}
SHAPES = [World(size, has_learner, "3.7.1") for size in range(1, 6) for has_learner in (False, True)]


def small_worlds(shape: World) -> Iterator[World]:
    """Yield the worlds of this shape that have a leader, and up to two faults outside the learner."""
    for world in worlds(shape, 2):
        is_relevant = all(f.kind in FAULTS and set(f.members) <= set(world.voters) for f in world.faults)
        if is_relevant and observe(world):
            yield world


@cache
def observe(world: World) -> ClusterStatus | None:
    status = Observation(world).inspect().result
    return status if isinstance(status, ClusterStatus) else None


def commands(world: World) -> Iterator[RequestedChange | ApplyRequest]:
    """Yield a join, every way of removing or replacing a voter, and every list in which up to two voters move."""
    status = observe(world)
    distinct = {LEADER, *(member for fault in world.faults for member in fault.members)}
    distinct.update([member for member in world.voters if member not in distinct][:1])  # healthy followers are alike
    voters = [voter for voter in status.voters if int(voter.id) in distinct]
    yield RequestedChange("join", NEW_URLS, "new")
    for voter in voters:
        yield RequestedChange("remove", old=voter.id)
        replacement = RequestedChange("replace", NEW_URLS, "new", old=voter.id, clients_updated=True)
        in_place = replace(replacement, name=voter.name or "new", peer_urls=voter.peer_urls)
        yield replacement
        yield in_place
        yield replace(replacement, order="remove-first")
        yield replace(replacement, only_if_down=True)
        yield replace(replacement, only_if_down=True, force=True)
    named = [voter for voter in voters if voter.name]
    for moving in (*combinations(named, 1), *combinations(named, 2)):
        members = tuple(list_entry(voter, has_moved=voter in moving) for voter in status.voters)
        for prune in (False, True):
            yield ApplyRequest(cluster="prod", members=members, prune=prune, clients_updated=True)


def list_entry(voter: Member, *, has_moved: bool) -> DesiredMember:
    peer_urls = (f"http://10.0.1.{voter.id}:2380",) if has_moved else voter.peer_urls
    return DesiredMember(name=f"m{voter.id}", peer_urls=peer_urls)


def reasons_of(status: ClusterStatus, command: RequestedChange | ApplyRequest) -> list[Reason]:
    """Return what a command prints: its preflight's findings and, unless it is refused, its first step's wait."""
    if isinstance(command, ApplyRequest):
        plan = plan_changes("prod", status, command.members, Policy(), prune=command.prune)
        checks = list(plan.checks)
        if changes := {step.what: command.change(step).requested_change for step in plan.steps}:
            checks += check_each_change(preflight_facts(status, changes[plan.steps[0].what], Policy()), changes)
        return [check.verdict for check in checks]
    facts = preflight_facts(status, command, Policy())
    checks = run_preflight(facts)
    reasons: list[Reason] = [check.verdict for check in checks]
    if not first_refusal(checks):
        step, context = facts.first_step
        verdict = step.evaluate(status, context)
        reasons += [verdict] if isinstance(verdict, Wait) else []
    return reasons


def refusal_of(status: ClusterStatus, change: RequestedChange) -> Refuse | None:
    return first_refusal(run_preflight(preflight_facts(status, change, Policy())))


def advised_stops(reasons: list[Reason]) -> set[int]:
    """Return the voters that these messages and hints say to stop, which they must all do in the same words."""
    stops = set()
    for reason in reasons:
        text = f"{reason.message}. {reason.hint}"
        assert not OTHER_STOP.search(text), text
        members = STOP_ADVICE.findall(text)
        if members:
            assert ("memberflow ok-to-stop" in text) == isinstance(reason, Refuse), text
        stops.update(map(int, members))
    return stops


def after_stopping(world: World, members: set[int]) -> World:
    """Return the world in which these followers are dead."""
    others = {f for f in world.faults if not (isinstance(f.kind, Condition) and f.members[0] in members)}
    return world.with_faults(frozenset({*others, *(Fault(Condition.DEAD, (member,)) for member in members)}))


@pytest.mark.parametrize("shape", SHAPES, ids=str)
def test_following_the_advice_to_stop_a_voter_keeps_the_quorum(shape):
    followed = 0
    for first_world in small_worlds(shape):
        assert not advised_stops(diagnose(observe(first_world), "prod", Policy(), {}, is_changing=False))
        for command in commands(first_world):
            world = first_world
            while stops := advised_stops(reasons_of(observe(world), command)):
                followed += 1
                assert not oracle.harm_of_stopping(world, LEADER, stops), (str(world), command, stops)
                if LEADER in stops:
                    break  # the model has no world after that election, but it is like one with a dead follower
                next_world = after_stopping(world, stops)
                assert next_world != world, ("the advice repeats forever", str(world), command)
                world = next_world
    assert bool(followed) == (shape.size >= 3)


@pytest.mark.parametrize("shape", [shape for shape in SHAPES if not shape.has_learner], ids=str)
def test_force_is_offered_only_if_the_forced_change_is_not_refused(shape):
    for world in small_worlds(shape):
        status = observe(world)
        for command in commands(world):
            if isinstance(command, ApplyRequest) or command.force:
                continue
            refusal = refusal_of(status, command)
            if refusal and "use --force" in refusal.hint:
                assert not refusal_of(status, replace(command, force=True)), (str(world), command, refusal)
            if refusal and (offer := re.search(r"memberflow remove prod m?(\d) --force", refusal.hint)):
                forced = RequestedChange("remove", old=offer[1], force=True)
                assert not refusal_of(status, forced), (str(world), command, refusal)


def test_one_function_words_the_advice_to_stop_a_voter():
    """The recovery from a lost quorum or a split cluster is the exception: there is no quorum to keep."""
    advice = re.compile(r"\b[Ss]top (and disable )?(etcd|the (old|half|member|voter|leader))|has been stopped")
    sources = [path for name in ("memberflow", "activities", "workflows") for path in (ROOT / name).rglob("*.py")]
    found = set()
    for path in sources:
        nodes = list(ast.walk(ast.parse(path.read_text())))
        docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
        texts = [str(node.value) for node in nodes if isinstance(node, ast.Constant) and node not in docstrings]
        found |= {(path.name, match[0]) for text in texts for match in advice.finditer(text)}
    for_voters = {("stop_advice.py", "stop etcd"), ("quorum_loss.py", "stop etcd")}
    for_unfit_learners = {("new_member.py", "stop etcd"), ("outcome.py", "stop etcd")}  # no quorum depends on them
    # These are not members of the cluster that is kept, and must not return after a reboot.
    for_separate_clusters = {(name, "stop and disable etcd") for name in ("identity.py", "cluster.py", "prediction.py")}
    in_help = {("ok_to_stop.py", "stop etcd")}  # the example stops etcd only if ok-to-stop allows it
    assert found == for_voters | for_unfit_learners | for_separate_clusters | in_help
