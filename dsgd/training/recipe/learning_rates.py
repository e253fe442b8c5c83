"""Learning rate schedules: constant, multistep and cosine, with linear warm-up."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from itertools import pairwise
from typing import Protocol

from dsgd.errors import bad_value
from dsgd.training.recipe.torch_scheduler import TorchScheduler


class LearningRate(Protocol):
    """A learning rate schedule: a frozen dataclass whose fields are its parameters.

    `LearningRateTraits` lists what a schedule may declare besides.
    """

    def at(self, step: int, steps: int) -> float:
        """Return the learning rate at `step`, from 0 on, of a run with `steps` steps."""


@dataclass(frozen=True)
class LearningRateTraits:
    """The optional methods of a learning rate schedule.

    Args:
        check: A method `(steps)` that raises ValueError if the schedule does not fit so many steps. `Run` calls it.
        peak: A method `(steps)` that returns the step with the largest learning rate; without it all are searched.
    """

    check: Callable[[int], None] | None = None
    peak: Callable[[int], int] | None = None


def _positive(lr: float) -> None:
    if not lr > 0:
        raise bad_value("lr", lr, "a number greater than 0")


def _warm_up(step: int, warmup: int, floor: float) -> float:
    """Return a factor that rises linearly from `floor` to 1 over `warmup` steps."""
    return 1.0 if step >= warmup else floor + (1 - floor) * step / warmup


def _check_warm_up(warmup: int, floor: float) -> None:
    if warmup < 0:
        raise bad_value("warmup", warmup, "at least 0 steps")
    if not 0 <= floor <= 1:
        raise bad_value("floor", floor, "a number in [0, 1], a share of lr")


def _check_room(warmup: int, steps: int) -> None:
    if warmup >= steps:
        raise bad_value("warmup", warmup, f"less than the run's {steps} steps")


@dataclass(frozen=True)
class Constant:
    """The same learning rate at every step.

    - `lr`: the learning rate
    """

    lr: float = 0.1

    def __post_init__(self) -> None:
        _positive(self.lr)

    def at(self, step: int, steps: int) -> float:
        return self.lr

    def peak(self, steps: int) -> int:
        return 0


@dataclass(frozen=True)
class Multistep:
    """Linear warm-up, then a learning rate that falls by a factor at each milestone.

    The defaults are those of Zhu et al. 2023: a factor of 0.1 after 2/5 and after 4/5 of the steps.

    - `lr`: the learning rate after the warm-up
    - `warmup`: the number of steps of the warm-up
    - `floor`: the learning rate at step 0, as a share of `lr`
    - `milestones`: fractions of the run, in (0, 1)
    - `decay`: the factor at each milestone
    """

    lr: float = 0.1
    warmup: int = 0
    floor: float = 0.1
    milestones: tuple[float, ...] = (0.4, 0.8)
    decay: float = 0.1

    def __post_init__(self) -> None:
        _positive(self.lr)
        _check_warm_up(self.warmup, self.floor)
        if not all(0 < m < 1 for m in self.milestones):
            raise bad_value("milestones", list(self.milestones), "fractions of the run, in (0, 1)")
        if any(later <= earlier for earlier, later in pairwise(self.milestones)):
            raise bad_value("milestones", list(self.milestones), "fractions that rise")
        if not self.decay > 0:
            raise bad_value("decay", self.decay, "a number greater than 0")

    def check(self, steps: int) -> None:
        """Raise KnobError unless the warm-up ends before the run."""
        _check_room(self.warmup, steps)

    def at(self, step: int, steps: int) -> float:
        passed = sum(step >= round(m * steps) for m in self.milestones)
        return self.lr * _warm_up(step, self.warmup, self.floor) * self.decay**passed

    def peak(self, steps: int) -> int:
        """Return the step with the largest rate: the end of the warm-up, a milestone, or the step before one."""
        turns = [self.warmup, *(round(m * steps) - before for m in self.milestones for before in (0, 1)), steps - 1]
        return max((step for step in turns if 0 <= step < steps), key=lambda step: self.at(step, steps))


@dataclass(frozen=True)
class Cosine:
    """Linear warm-up, then a learning rate that falls along a cosine until the end of the run.

    - `lr`: the learning rate after the warm-up
    - `warmup`: the number of steps of the warm-up
    - `floor`: the learning rate at step 0, as a share of `lr`
    - `final`: the learning rate at the end, as a share of `lr`
    """

    lr: float = 0.1
    warmup: int = 0
    floor: float = 0.1
    final: float = 0.0

    def __post_init__(self) -> None:
        _positive(self.lr)
        _check_warm_up(self.warmup, self.floor)
        if not 0 <= self.final <= 1:
            raise bad_value("final", self.final, "a number in [0, 1], a share of lr")

    def check(self, steps: int) -> None:
        """Raise KnobError unless the warm-up ends before the run."""
        _check_room(self.warmup, steps)

    def at(self, step: int, steps: int) -> float:
        if step < self.warmup:
            return self.lr * _warm_up(step, self.warmup, self.floor)
        progress = (step - self.warmup) / max(1, steps - self.warmup)
        return self.lr * (self.final + (1 - self.final) * (1 + math.cos(math.pi * progress)) / 2)

    def peak(self, steps: int) -> int:
        return self.warmup


LEARNING_RATES: dict[str, type[LearningRate]] = {
    "constant": Constant,
    "multistep": Multistep,
    "cosine": Cosine,
    "torch": TorchScheduler,
}
