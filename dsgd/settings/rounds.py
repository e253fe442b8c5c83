"""Lay a run's mixing matrices and learning rates over its steps: one for each round of local steps."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cached_property

from dsgd.algorithms import AlgorithmTraits
from dsgd.gossip.links import Links, Moment, Round, round_of
from dsgd.gossip.links.one_way import Places
from dsgd.optim.learning_rates import LearningRate, Warmup, without_warmup
from dsgd.optim.torch_scheduler import OwnScheduler, TorchScheduler, is_per_round
from topologies import MixingMatrix, Periodic, PostLocal, sums_of
from topologies.schedules import Schedule
from topologies.stochasticity import Sums


@dataclass(frozen=True)
class Rounds:
    """Rounds of `local_steps` steps on a `topology`, each with so many `gossips` at equal distances.

    With `all_reduces` a gossip by the exact mean stands for an all-reduce. With `pushes` the algorithm mixes sums.
    With `stale` messages the mean of the replicas moves anyway, so failures need to keep only the sums of W's rows.
    """

    topology: Schedule
    local_steps: int
    gossips: int
    all_reduces: bool
    pushes: bool = False
    stale: bool = False

    @cached_property
    def between(self) -> int:
        """Return the steps between two gossips of a round."""
        return max(1, self.local_steps // self.gossips)

    @cached_property
    def schedule(self) -> Schedule:
        """Return the mixing matrices of all steps, with the identity in those without gossip."""
        held = _Held(self.topology, self.gossips) if self.gossips > 1 and self.topology.period != 1 else self.topology
        return held if self.between == 1 else Periodic(held, self.between)

    def every(self, step: int) -> int:
        """Return the number of steps from one gossip to the next. The topology may have pauses of its own."""
        every, schedule = self.between, self.topology
        while isinstance(schedule, Periodic | PostLocal):
            if isinstance(schedule, Periodic) or step // every >= schedule.start:
                every *= schedule.every
            schedule = schedule.inner
        return every

    def next_gossip(self, step: int) -> int:
        """Return the first step from this one on that ends with a gossip."""
        every = self.every(step)
        return step + every - 1 - step % every

    def round(self, links: Links, w: MixingMatrix, at: Moment) -> Round:
        """Return what the links leave of a step's W."""
        return round_of(links, w, at, self.all_reduces, self._kept, self._places)

    @cached_property
    def _kept(self) -> Sums:
        if self.stale:
            return "rows"
        return "columns" if self.pushes else sums_of(self.topology)

    @cached_property
    def _places(self) -> Places:
        return Places(self.topology)


def rounds_of(
    topology: Schedule, local_steps: int, traits: AlgorithmTraits, all_reduce: bool, stale: bool = False
) -> Rounds:
    """Return the rounds of a run with these settings, and an algorithm with these traits."""
    all_reduces, pushes = all_reduce or traits.all_reduces, traits.needs.sums == "columns"
    return Rounds(topology, local_steps, traits.streaming.gossips_in_round, all_reduces, pushes, stale)


def with_round_ends(schedule: LearningRate, local_steps: int, steps: int) -> LearningRate:
    """Give a scheduler that steps per round the steps that end a round. Return any other schedule as it is."""
    scheduler = without_warmup(schedule)
    if not is_per_round(scheduler):
        return schedule
    in_steps = scheduler.in_steps(lambda rounds: int(rounds) * local_steps, steps)
    return replace(schedule, schedule=in_steps) if isinstance(schedule, Warmup) else in_steps


def held_after(schedule: LearningRate, steps: int, epoch_end: Callable[[float], int]) -> LearningRate:
    """Let a torch scheduler keep its rate after the `steps` of a budget, for which its user has chosen its length.

    Return any other schedule as it is. `epoch_end(k)` is the step that completes epoch k.
    """
    scheduler = without_warmup(schedule)
    if not isinstance(scheduler, TorchScheduler | OwnScheduler) or scheduler.interval not in (None, "step", "epoch"):
        return schedule
    held = scheduler.in_steps(epoch_end if scheduler.in_epochs else int, steps)
    return replace(schedule, schedule=held) if isinstance(schedule, Warmup) else held


def has_pauses(topology: Schedule) -> bool:
    """True if the schedule itself skips gossip steps, so that a round is longer than `local_steps`."""
    return isinstance(topology, Periodic | PostLocal)


@dataclass(frozen=True)
class _Held:
    """Use each matrix for all gossips of a round.

    If two fragments took turns with two matrices, each would meet the same partner for ever.
    """

    inner: Schedule
    times: int

    @property
    def n(self) -> int:
        return self.inner.n

    @property
    def period(self) -> int | None:
        return None if self.inner.period is None else self.inner.period * self.times

    def __call__(self, step: int) -> MixingMatrix:
        return self.inner(step // self.times)
