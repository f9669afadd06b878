"""One drawn change, from its command to the judgement of what it left."""

from __future__ import annotations

import time
from dataclasses import dataclass, field
from typing import Any

from memberflow.local.etcd_cluster import LocalMember
from memberflow.messages.ids import change_id
from support.checks.write_load import MAX_ELECTION_OUTAGE
from support.harness.core import Command, CommandResult, Join, eventually
from tools.chaos.drawing import LEAST, Operation, Step
from tools.chaos.orders import ORDERS, PATIENCE, give_orders
from tools.chaos.promises import Reported, at_once, violations
from tools.chaos.troubles import TROUBLES, Blow
from tools.chaos.world import World

# Temporal or the worker is out of reach, or the workflow was terminated or deleted: an operator starts it again.
UNAVAILABLE = 3
ENDED_FROM_OUTSIDE = "ended from outside"
TRIES = 5
# Seconds that writers may wait beside the trouble's own outage: a removed leader's election on a busy machine.
LONGEST_GAP = MAX_ELECTION_OUTAGE + 2


@dataclass
class Row:
    """What is printed of one change."""

    change: str
    trouble: str
    operator: str = ""
    outcome: str = ""
    seconds: float = 0.0
    gap: float = 0.0
    broken: list[str] = field(default_factory=list)
    details: str = ""


@dataclass
class Change:
    """A change under way: its command, and the members that come and go."""

    world: World
    operation: Operation
    new: LocalMember | None
    old: LocalMember | None
    old_id: str
    starts: bool
    end: CommandResult | None = None
    tries: int = 0

    def start(self) -> None:
        cluster = self.world.cluster
        # As scripts do it: what an earlier run removed, before it was ended from outside, is no fault of the next one.
        options = ("--ignore-missing",) if self.old else ()
        if self.new is None:
            self.command: Command = cluster.remove(self.old_id, *options)
            return
        self.join = Join(cluster, self.new, *options, old=self.old_id)
        self.command = self.join.command

    @property
    def workflow_id(self) -> str:
        return change_id(self.world.cluster.name, self.operation, self.new.name if self.new else self.old_id)

    def go_on(self) -> bool:
        """Does what its operator does next; false once it has ended."""
        if self.new and self.starts and self.join.env_file.exists() and must_start(self.new):
            self.join.start_member()
        if self.command.is_running():
            return True
        end = self.end or self.command.wait()
        if (end.code == UNAVAILABLE or ENDED_FROM_OUTSIDE in end.stdout) and self.tries < TRIES:
            self.tries += 1
            self.start()
            return True
        self.end = end
        return False

    def reported(self) -> Reported:
        assert self.end
        answer: dict[str, Any] = self.end.json if self.end.stdout.strip() else {}
        return Reported(self.end.code, answer, self.new, self.old_id)


def must_start(new: LocalMember) -> bool:
    """
    Whether a new member has not started, or has failed: it starts again, as a unit with Restart=on-failure does.

    etcd ends with an error where the member that it asks has not heard of it yet.
    """
    return new.process is None or (new.process.exit_code() or 0) > 0


def run_step(world: World, step: Step) -> Row:
    """Runs the change, waits until all troubles are over, and holds what is there against what was reported."""
    voters = world.voting()
    since = len(world.writes.acknowledged)
    change = make_change(world, step, voters)
    changes = [change]
    if step.in_line:
        changes.append(another(world, change, voters))
    row = Row(f"{change.operation} {step.target if change.old else ''}".strip(), describe(step, change))
    try:
        _run(world, step, changes, row)
        _judge(world, step, changes, row, since, len(voters))
    except Exception as error:  # noqa: BLE001  (a row like any other, and the run goes on)
        row.broken.append(f"{type(error).__name__}: {error}"[:300])
    row.details = "\n".join(
        f"{c.workflow_id}: {c.end or c.command.stderr_so_far()}" for c in changes if hasattr(c, "command")
    )
    return row


def make_change(world: World, step: Step, voters: list[LocalMember]) -> Change:
    cluster, operation = world.cluster, step.operation(len(voters))
    new = None if operation == "remove" else cluster.new_member()
    old = None if operation == "join" else pick(world, step, voters)
    old_id = cluster.id_of(old) if old else ""
    if old and step.target == "dead":
        old.kill()
    return Change(world, operation, new, old, old_id, step.starts)


def another(world: World, change: Change, voters: list[LocalMember]) -> Change:
    """A change that waits for the one before it: a removal where that is possible, since no learner is in its way."""
    if len(voters) <= LEAST:
        return Change(world, "join", world.cluster.new_member(), None, "", starts=True)
    old = next(member for member in voters if member not in (change.old, world.cluster.leader()))
    return Change(world, "remove", None, old, world.cluster.id_of(old), starts=False)


def pick(world: World, step: Step, voters: list[LocalMember]) -> LocalMember:
    leader = world.cluster.leader()
    if step.target == "leader":
        return leader
    followers = [member for member in voters if member is not leader]
    return followers[step.number % len(followers)]


def describe(step: Step, change: Change) -> str:
    text = step.trouble
    if "at the call" in text or text.startswith(("answer", "refused", "call")):
        text += f" ({step.act(change.operation)})"
    if change.new and not step.starts:
        text += ", never started"
    return text


def _run(world: World, step: Step, changes: list[Change], row: Row) -> None:
    began = time.monotonic()
    world.writes.take_gap()
    change = changes[0]
    blow = Blow(step.act(change.operation), step.moment, step.seconds)
    TROUBLES[step.trouble].prepare(world, blow)
    change.start()
    for other in changes[1:]:
        eventually(lambda: world.holds_lock(change.workflow_id) or not change.command.is_running(), "a turn", PATIENCE)
        other.start()
    if step.order:
        world.later(step.after or 0.0, lambda: give_orders(world, step, changes, row))
    while under_way := [each for each in changes if each.go_on()]:
        if time.monotonic() > began + PATIENCE:
            row.broken += [f"{each.workflow_id} is not over in {PATIENCE} s" for each in under_way]
            break
        time.sleep(0.02)
    row.seconds = time.monotonic() - began


def _judge(world: World, step: Step, changes: list[Change], row: Row, since: int, voters: int) -> None:
    at_end = world.members()
    world.heal()
    later = world.members()
    row.gap = world.writes.take_gap()
    runs = 1 + max(change.tries for change in changes)
    for change in (c for c in changes if c.end):
        reported = change.reported()
        row.outcome = f"{row.outcome} {reported.outcome or reported.code}".strip()
        row.broken += violations(reported, at_end, later, world.cluster.changes(), runs)
    # A deleted turn does not rest. That is a known limit, so what comes at once then is not counted.
    if step.in_line and "delete turn" not in ORDERS.get(step.order, ()):
        other = changes[1].new
        row.broken += at_once(world.cluster.changes(), other.peer_url if other else changes[1].old_id)
    if row.gap > longest_gap(step, voters):
        row.broken.append(f"no write for {row.gap:.1f} s")
    if lost := world.writes.lost(since):
        row.broken.append(f"{len(lost)} acknowledged writes are lost")
    row.broken += running(world)
    for learner in later.learners:  # as the product tells its operator
        world.harness.run("remove", world.cluster.name, learner)
    world.forget_the_removed()


def longest_gap(step: Step, voters: int) -> float:
    """Seconds; without a bound where the trouble takes the quorum: one member is dead, or there are two."""
    trouble = TROUBLES[step.trouble]
    if trouble.takes_member and (step.target == "dead" or voters < LEAST):
        return float("inf")
    return LONGEST_GAP + (MAX_ELECTION_OUTAGE if trouble.takes_member else 0)


def running(world: World) -> list[str]:
    """Changes that run although their commands have ended."""
    prefix = f"memberflow:{world.cluster.name}:"
    return [f"{i} still runs" for i in world.harness.executions.running(world.cluster.name) if i.startswith(prefix)]
