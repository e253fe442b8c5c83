"""Learning rate schedules: constant, multistep, cosine and WSD, and a linear warm-up for any schedule."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, field, fields, is_dataclass, replace
from itertools import pairwise
from typing import Any, Protocol

from dsgd.declarations import declared
from dsgd.errors import InputError, bad_value, check_least
from dsgd.optim.torch_optim import UNSET_LR
from dsgd.optim.torch_scheduler import TorchScheduler
from topologies.arguments import about

MILESTONES = (0.4, 0.8)
WARMUP_LENGTHS = ("warmup", "warmup_epochs")
WARMUP_PARAMETERS = (*WARMUP_LENGTHS, "floor")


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
        in_epochs: Some parameters count epochs. `Run` then takes the schedule that `in_steps` returns.
        in_steps: A method `(steps_for, steps)` that returns the schedule in steps; `steps_for(epochs)` converts.

    Internal:
        peak: A method `(steps)` that returns the step with the largest learning rate; without it all are searched.
    """

    check: Callable[[int], None] | None = None
    peak: Callable[[int], int] | None = None
    in_epochs: bool = False
    in_steps: Callable[[Callable[[float], int], int], LearningRate] | None = None


def fitted(schedule: LearningRate, steps: int, steps_for: Callable[[float], int] | None) -> LearningRate:
    """Return the schedule in steps, converted by `steps_for(epochs)` if it is given. Raise ValueError for a misfit."""
    with about("learning_rate"):
        if steps_for and (in_steps := declared(LearningRateTraits, schedule).in_steps):
            schedule = in_steps(steps_for, steps)
        if check := declared(LearningRateTraits, schedule).check:
            check(steps)
    return schedule


def span_of(schedule: LearningRate, steps: int) -> tuple[float, float]:
    """Return the largest and the last learning rate of a run of so many steps."""
    last = schedule.at(steps - 1, steps)
    if peak := declared(LearningRateTraits, schedule).peak:
        return schedule.at(peak(steps), steps), last
    return max(schedule.at(step, steps) for step in range(steps)), last


def _positive(lr: float) -> None:
    if not lr > 0:
        raise bad_value("lr", lr, "a number greater than 0")


def _warm_up(step: int, warmup: int, floor: float) -> float:
    """Return a factor that rises linearly from `floor` to 1 over `warmup` steps."""
    return 1.0 if step >= warmup else floor + (1 - floor) * step / warmup


def _check_warm_up(warmup: int, epochs: float, floor: float) -> None:
    if not 0 <= epochs < math.inf:
        raise bad_value("warmup_epochs", epochs, "at least 0")
    if warmup and epochs:
        raise bad_value("warmup_epochs", epochs, f"0 beside warmup={warmup}, which counts steps: give one of the two")
    if warmup < 0:
        raise bad_value("warmup", warmup, "at least 0 steps")
    if not 0 <= floor <= 1:
        raise bad_value("floor", floor, "a number in [0, 1], a fraction of lr")


def _check_room(warmup: int, steps: int) -> None:
    if warmup >= steps:
        raise bad_value("warmup", warmup, f"less than the run's {steps} steps")


def _warm_up_steps(schedule: Multistep | Cosine | Warmup, steps_for: Callable[[float], int], steps: int) -> int:
    if (warmup := steps_for(schedule.warmup_epochs)) >= steps:
        wanted = f"fewer than the run has: they are {warmup} of its {steps} steps"
        raise bad_value("warmup_epochs", schedule.warmup_epochs, wanted)
    return warmup or schedule.warmup


def _check_in_steps(schedule: Multistep | Cosine | Warmup) -> None:
    if schedule.in_epochs:
        raise InputError("learning_rate: got epochs, whose steps only a run knows; expected steps, or run.rates")


@dataclass(frozen=True)
class Constant:
    """The same learning rate at every step.

    Like any schedule it also takes a linear warm-up, by `warmup` or `warmup_epochs`, and `floor`.

    - `lr`: the learning rate, by default the optimizer's; 0 gives pure gossip
    """

    lr: float = UNSET_LR

    def __post_init__(self) -> None:
        check_least(self, lr=0)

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
    - `warmup_epochs`: the epochs of the warm-up, in place of `warmup`
    - `milestone_epochs`: the epochs after which the rate falls, in place of `milestones`
    - `from_zero`: warm up by the factor max(`floor`, step / `warmup`), as the code of Zhu et al. does
    """

    lr: float = UNSET_LR
    warmup: int = 0
    floor: float = 0.1
    milestones: tuple[float, ...] = MILESTONES
    decay: float = 0.1
    warmup_epochs: float = 0.0
    milestone_epochs: tuple[float, ...] = ()
    from_zero: bool = field(default=False, kw_only=True)

    def __post_init__(self) -> None:
        _positive(self.lr)
        _check_warm_up(self.warmup, self.warmup_epochs, self.floor)
        if not all(earlier < later < math.inf for earlier, later in pairwise((0, *self.milestone_epochs))):
            raise bad_value("milestone_epochs", list(self.milestone_epochs), "numbers greater than 0 that rise")
        if self.milestone_epochs and tuple(self.milestones) not in (MILESTONES, ()):
            raise bad_value("milestone_epochs", list(self.milestone_epochs), "none beside milestones: give one of them")
        if not all(0 < m < 1 for m in self.milestones):
            wanted = "fractions of the run, in (0, 1); milestone_epochs takes epochs"
            raise bad_value("milestones", list(self.milestones), wanted)
        if any(later <= earlier for earlier, later in pairwise(self.milestones)):
            raise bad_value("milestones", list(self.milestones), "fractions that rise")
        if not self.decay > 0:
            raise bad_value("decay", self.decay, "a number greater than 0")

    @property
    def in_epochs(self) -> bool:
        return bool(self.warmup_epochs or self.milestone_epochs)

    def in_steps(self, steps_for: Callable[[float], int], steps: int) -> Multistep:
        """Return the schedule without epochs. Milestones from the end of the run on are never reached."""
        turns = [step for step in map(steps_for, self.milestone_epochs) if step < steps]
        if len(set(turns)) < len(turns):
            raise bad_value("milestone_epochs", list(self.milestone_epochs), "epochs that end in different steps")
        milestones = tuple(step / steps for step in turns) if self.milestone_epochs else self.milestones
        warmup = _warm_up_steps(self, steps_for, steps)
        return replace(self, warmup=warmup, milestones=milestones, warmup_epochs=0.0, milestone_epochs=())

    def check(self, steps: int) -> None:
        """Raise KnobError unless the warm-up ends before the run."""
        _check_room(self.warmup, steps)

    def at(self, step: int, steps: int) -> float:
        _check_in_steps(self)
        passed = sum(step >= round(m * steps) for m in self.milestones)
        factor = max(self.floor, _warm_up(step, self.warmup, 0.0 if self.from_zero else self.floor))
        return self.lr * factor * self.decay**passed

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
    - `warmup_epochs`: the epochs of the warm-up, in place of `warmup`
    """

    lr: float = UNSET_LR
    warmup: int = 0
    floor: float = 0.1
    final: float = 0.0
    warmup_epochs: float = 0.0

    def __post_init__(self) -> None:
        _positive(self.lr)
        _check_warm_up(self.warmup, self.warmup_epochs, self.floor)
        if not 0 <= self.final <= 1:
            raise bad_value("final", self.final, "a number in [0, 1], a fraction of lr")

    @property
    def in_epochs(self) -> bool:
        return bool(self.warmup_epochs)

    def in_steps(self, steps_for: Callable[[float], int], steps: int) -> Cosine:
        """Return the schedule without epochs."""
        return replace(self, warmup=_warm_up_steps(self, steps_for, steps), warmup_epochs=0.0)

    def check(self, steps: int) -> None:
        """Raise KnobError unless the warm-up ends before the run."""
        _check_room(self.warmup, steps)

    def at(self, step: int, steps: int) -> float:
        _check_in_steps(self)
        if step < self.warmup:
            return self.lr * _warm_up(step, self.warmup, self.floor)
        progress = (step - self.warmup) / max(1, steps - self.warmup)
        return self.lr * (self.final + (1 - self.final) * (1 + math.cos(math.pi * progress)) / 2)

    def peak(self, steps: int) -> int:
        return self.warmup


@dataclass(frozen=True)
class Wsd(Cosine):
    """Warmup-stable-decay: linear warm-up, a constant learning rate, and a linear decay until the end of the run.

    Source: Hägele et al. 2024, arXiv 2405.18392, whose cooldown of a fifth is the default.

    - `lr`: the learning rate after the warm-up
    - `warmup`: the number of steps of the warm-up
    - `floor`: the learning rate at step 0, as a fraction of `lr`
    - `final`: the learning rate at the end, as a fraction of `lr`
    - `warmup_epochs`: the epochs of the warm-up, in place of `warmup`
    - `cooldown`: the fraction of the run over which the learning rate decays; with 1, all steps after the warm-up
    """

    cooldown: float = 0.2

    def __post_init__(self) -> None:
        super().__post_init__()
        if not 0 <= self.cooldown <= 1:
            raise bad_value("cooldown", self.cooldown, "a number in [0, 1], a fraction of the run")

    def at(self, step: int, steps: int) -> float:
        _check_in_steps(self)
        start = max(self.warmup, steps - round(self.cooldown * steps))
        if step < start:
            return self.lr * _warm_up(step, self.warmup, self.floor)
        progress = (step - start) / max(1, steps - start)
        return self.lr * (1 - (1 - self.final) * progress)


@dataclass(frozen=True)
class Warmup:
    """A schedule whose first learning rates are multiplied by a factor that rises linearly from `floor` to 1.

    The schedule's own steps are not shifted. A configuration has these parameters beside those of the schedule, as in
    `learning_rate.warmup=20`.

    Args:
        schedule: A schedule without a warm-up of its own. If the run sets `lr`, it may also be a function from a torch
            optimizer to its scheduler.
        warmup: The number of steps of the warm-up.
        floor: The factor at step 0.
        warmup_epochs: The epochs of the warm-up, in place of `warmup`.

    >>> from dsgd.training import Constant, Warmup
    >>> [Warmup(Constant(2.0), warmup=2, floor=0.5).at(step, 4) for step in range(4)]
    [1.0, 1.5, 2.0, 2.0]
    """

    schedule: Any
    warmup: int = 0
    floor: float = 0.1
    warmup_epochs: float = 0.0

    def __post_init__(self) -> None:
        if isinstance(self.schedule, type) or not (hasattr(self.schedule, "at") or callable(self.schedule)):
            wanted = "a schedule such as Constant(0.1), or a function that creates a torch scheduler"
            raise bad_value("schedule", self.schedule, wanted)
        kind = type(self.schedule)
        added = added_parameters(kind)
        if not added:
            raise bad_value("schedule", kind.__name__, "one without a warm-up of its own: set its parameter instead")
        if "floor" not in added and self.floor != Warmup.floor:  # a configuration could not tell the two apart
            raise bad_value("floor", self.floor, f"{Warmup.floor} for {kind.__name__}, which has a floor of its own")
        _check_warm_up(self.warmup, self.warmup_epochs, self.floor)

    @property
    def in_epochs(self) -> bool:
        return bool(self.warmup_epochs) or declared(LearningRateTraits, self.schedule).in_epochs

    def in_steps(self, steps_for: Callable[[float], int], steps: int) -> Warmup:
        """Return the schedule without epochs."""
        schedule = self.schedule
        traits = declared(LearningRateTraits, schedule)
        if traits.in_epochs and traits.in_steps:
            schedule = traits.in_steps(steps_for, steps)
        return replace(self, schedule=schedule, warmup=_warm_up_steps(self, steps_for, steps), warmup_epochs=0.0)

    def check(self, steps: int) -> None:
        """Raise ValueError unless the warm-up ends before the run, and the schedule fits it."""
        _check_room(self.warmup, steps)
        if check := declared(LearningRateTraits, self.schedule).check:
            check(steps)

    def at(self, step: int, steps: int) -> float:
        if self.warmup_epochs:
            _check_in_steps(self)
        rate: float = self.schedule.at(step, steps)
        return rate * _warm_up(step, self.warmup, self.floor)


def added_parameters(kind: type[Any]) -> tuple[str, ...]:
    """Return the parameters that `Warmup` adds to a class of schedules; none if it has a warm-up of its own."""
    own = {f.name for f in fields(kind)} if is_dataclass(kind) else set()
    if own & {*WARMUP_LENGTHS}:
        return ()
    return tuple(name for name in WARMUP_PARAMETERS if name not in own)


def without_warmup(schedule: Any) -> Any:
    """Return the schedule inside a `Warmup`, and any other value as it is."""
    return schedule.schedule if isinstance(schedule, Warmup) else schedule


LEARNING_RATES: dict[str, type[LearningRate]] = {
    "constant": Constant,
    "multistep": Multistep,
    "cosine": Cosine,
    "torch": TorchScheduler,
    "wsd": Wsd,
}
