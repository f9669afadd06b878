"""The bounds of the model check."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from tools.model_check.properties import Report, check_world
from tools.model_check.worlds import VERSIONS, Fault, Loss, World, worlds


@dataclass(frozen=True)
class Bound:
    """How much can be wrong at once. The other etcd versions, which differ little, get one fault less than 3.6."""

    faults: int
    #: The number of faults in the worlds in which an event happens as well. For three voters, lacking HTTP is free.
    faults_with_event: int
    sizes: tuple[int, ...] = (1, 2, 3, 4, 5)
    with_learner: bool = True
    #: Whether to check only the worlds in which something is wrong and evidence is lost as well.
    only_with_loss: bool = False

    def worlds(self) -> Iterator[tuple[World, bool]]:
        """Yield each world, and whether to check it under events."""
        for version in VERSIONS:
            reduction = version != VERSIONS[0]
            for shape in (
                World(size, has_learner, version) for size in self.sizes for has_learner in {False, self.with_learner}
            ):
                for world in worlds(shape, self.faults - reduction):
                    if self.only_with_loss and not world.faults > world.fully_observed.faults > frozenset():
                        continue
                    free = {Fault(Loss.HTTP)} if world.size == 3 else set()
                    yield world, len(world.faults - free) <= self.faults_with_event - reduction


def check(task: tuple[World, bool]) -> Report:
    return check_world(task[0], with_events=task[1])
