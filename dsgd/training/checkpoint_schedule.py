"""Decide after each step whether to save a checkpoint or to stop, alike for all stacked runs and all workers."""

from __future__ import annotations

import math
import time
from collections.abc import Callable

from dsgd.checks.module_check import check_keeps_state
from dsgd.declarations import declared
from dsgd.ensemble.state import World, named_tensors
from dsgd.training.gathering import gathered
from dsgd.training.observers import Keeper, KeeperTraits
from dsgd.training.simulation import Simulation

STEPS_BETWEEN_ASKING = 8  # between two requests to stop, if several workers must agree


def state_bytes(world: World) -> int:
    """Return the size of all tensors of a training state."""
    return sum(tensor.nbytes for tensor in named_tensors(world).values())


class CheckpointSchedule:
    """The times at which a `keeper` gets the training state. Every worker calls each method; `tell` warns."""

    def __init__(self, simulation: Simulation, keeper: Keeper, tell: Callable[[str], None]) -> None:
        self.tell = tell
        self.simulation, self.keeper, self.traits = simulation, keeper, declared(KeeperTraits, keeper)
        self.seconds, self.saved_at, self.warned = self.traits.interval, time.monotonic(), False
        habits = simulation.network.verdict and simulation.network.verdict.habits
        # No run can continue from a checkpoint that lacks the Python state of its module.
        self.unsaved = habits.remembered if self.traits.optional and habits and not habits.only_counts else ()
        if not self.unsaved and simulation.holds_all and 0 < keeper.every < simulation.run.steps:
            check_keeps_state(simulation.network, "a checkpoint")

    def after_step(self, world: World) -> tuple[bool, bool]:
        """Return whether to save this state, and whether to stop then."""
        stop = timed = False
        if self.simulation.holds_all or world.step % STEPS_BETWEEN_ASKING == 0:
            stop, timed = self._any(self.keeper.stopping(), 0 < self.seconds <= time.monotonic() - self.saved_at)
        every = self.keeper.every
        save = stop or timed or (every > 0 and world.step % every == 0)
        if save and self.unsaved:
            self.warn(f"the model has state in Python ({', '.join(self.unsaved)}); use register_buffer")
            return False, stop
        return save, stop

    def saved(self) -> None:
        """Start the next interval. The time for writing does not count, or a slow disk would leave none to train."""
        self.saved_at = time.monotonic()

    def saves_last(self, world: World) -> bool:
        """Return True if the keeper gets the state after the last step."""
        return not self.unsaved and not self._exceeds(world, self.traits.most_last_bytes)

    def warn(self, reason: str) -> None:
        """Warn once that the run trains on without checkpoints."""
        if not self.warned and self.simulation.communicator.leads:
            self.tell(f"no checkpoint is saved: {reason}")
        self.warned = True

    def _exceeds(self, world: World, limit: float) -> bool:
        size = state_bytes(world) * self.simulation.run.n / len(self.simulation.communicator.rows)
        return limit < math.inf and self._any(size > limit)[0]

    def _any(self, *flags: bool) -> list[bool]:
        return [*flags] if self.simulation.holds_all else in_any_worker(self.simulation, *flags)


def in_any_worker(simulation: Simulation, *flags: bool) -> list[bool]:
    """Return for each flag whether any worker has set it."""
    import torch

    communicator, bits = simulation.communicator, sum(bool(flag) << k for k, flag in enumerate(flags))
    own = torch.full((len(communicator.rows),), bits, device=simulation.data.train.y.device)
    found = {*map(int, gathered(communicator, own).tolist())}
    return [any(one >> k & 1 for one in found) for k in range(len(flags))]
