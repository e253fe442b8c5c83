"""Take the learning rates from any scheduler of `torch.optim.lr_scheduler`, stepped per step, epoch or round."""

from __future__ import annotations

import math
from bdb import BdbQuit
from bisect import bisect_right
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import lru_cache
from itertools import count, takewhile
from typing import Any, TypeGuard

from dsgd.errors import InputError, KnobError, bad_value
from dsgd.introspection.digests import digest
from dsgd.optim.torch_optim import UNSET_LR, Options, subclass

MOMENTUM = 0.5  # of the optimizer that stands in, to see if a scheduler changes it
MOST_STEPS = 10**7  # all rates are computed before the run


@dataclass(frozen=True)
class TorchScheduler:  # the dataclass adds a hash
    """A scheduler of `torch.optim.lr_scheduler` by name.

    - `lr`: the learning rate that it starts from
    - `kind`: the name of its class, such as StepLR
    - `options`: its arguments by name
    - `interval`: the scheduler steps after each `step`, `epoch` or communication `round`, or after the steps in a list.
      None means `step`, but a run by epochs or rounds needs a value
    """

    lr: float = UNSET_LR
    kind: str = "ConstantLR"
    options: Options = field(default_factory=dict, hash=False)
    interval: str | tuple[int, ...] | None = field(default=None, hash=False)

    def __post_init__(self) -> None:
        listed = isinstance(self.interval, tuple | list) and all(type(one) is int and one > 0 for one in self.interval)
        if not listed and self.interval not in (None, "step", "epoch", "round"):
            raise bad_value("interval", self.interval, "step, epoch, round, or a list of steps from 1 on")

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, TorchScheduler) or type(other) is not type(self):
            return NotImplemented
        # A run folder reads a missing interval as "step", which gives the same rates.
        return vars(self) | {"interval": _interval_of(self)} == vars(other) | {"interval": _interval_of(other)}

    @property
    def in_epochs(self) -> bool:
        return self.interval == "epoch"

    def in_steps(self, steps_for: Callable[[float], int], steps: int) -> TorchScheduler:
        return replace(self, interval=_epoch_ends(steps_for, steps))

    def check(self, steps: int) -> None:
        """Raise ValueError unless the scheduler has a rate for every step."""
        _rates(self, steps)

    def at(self, step: int, steps: int) -> float:
        return _rates(self, steps)[min(step, steps - 1)]

    def create(self, optimizer: Any) -> Any:
        """Return torch's scheduler for an optimizer."""
        from torch.optim import lr_scheduler

        return subclass(lr_scheduler, lr_scheduler.LRScheduler, self.kind)(optimizer, **self.options)


@dataclass(frozen=True)
class OwnScheduler:
    """The rates of the torch scheduler that `create(optimizer)` returns. `dsgd.Run` makes it of the function."""

    lr: float
    kind: str
    sha256: str
    create: Callable[[Any], Any] = field(repr=False, compare=False)
    rates: dict[int, list[float]] = field(default_factory=dict, init=False, repr=False, compare=False)
    says_per_step: bool = field(default=False, repr=False, compare=False, kw_only=True)

    @property
    def as_given(self) -> Callable[[Any], Any]:
        """Return the value of the setting `learning_rate`."""
        return per_step(self.create) if self.says_per_step else self.create

    @property
    def interval(self) -> str | tuple[int, ...] | None:
        if isinstance(self.create, _PerEpoch):
            return self.create.interval
        return "step" if self.says_per_step else None

    @property
    def in_epochs(self) -> bool:
        return self.interval == "epoch"

    def in_steps(self, steps_for: Callable[[float], int], steps: int) -> OwnScheduler:
        create = _PerEpoch(self.create, _epoch_ends(steps_for, steps))
        return replace(self, sha256=digest(create), create=create)

    def check(self, steps: int) -> None:
        """Compute the rates now: what the function reads from outside may change before the run starts."""
        if steps not in self.rates:
            self.rates[steps] = _played(self, steps)

    def at(self, step: int, steps: int) -> float:
        self.check(steps)
        return self.rates[steps][min(step, steps - 1)]


def per_step(create: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Make a run by epochs or rounds step a PyTorch scheduler after each step, as any other run does by default.

    Args:
        create: A function that takes a torch optimizer and returns the scheduler.

    Returns:
        A value for the setting `learning_rate`.

    >>> import dsgd
    >>> from torch.optim.lr_scheduler import ExponentialLR
    >>> schedule = dsgd.training.per_step(lambda optimizer: ExponentialLR(optimizer, gamma=0.999))
    >>> run = dsgd.Run(learning_rate=schedule, lr=0.1, epochs=3)
    """
    return _with_interval(create, "step")


def without_per_step(create: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Return the function that `per_step` has wrapped, or any other function as it is."""
    return create.create if isinstance(create, _PerEpoch) and create.interval == "step" else create


def per_epoch(create: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Make a run step a PyTorch scheduler after each epoch.

    Args:
        create: A function that takes a torch optimizer and returns the scheduler.

    Returns:
        A value for the setting `learning_rate`.

    >>> import dsgd
    >>> from torch.optim.lr_scheduler import ExponentialLR
    >>> schedule = dsgd.training.per_epoch(lambda optimizer: ExponentialLR(optimizer, gamma=0.9))
    >>> run = dsgd.Run(learning_rate=schedule, lr=0.1, epochs=3)
    """
    return _with_interval(create, "epoch")


def per_round(create: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Make a run step a PyTorch scheduler after each communication round.

    Args:
        create: A function that takes a torch optimizer and returns the scheduler.

    Returns:
        A value for the setting `learning_rate`.

    >>> import dsgd
    >>> from torch.optim.lr_scheduler import ExponentialLR
    >>> schedule = dsgd.training.per_round(lambda optimizer: ExponentialLR(optimizer, gamma=0.9))
    >>> run = dsgd.Run(learning_rate=schedule, lr=0.1, rounds=10, local_steps=5)
    """
    return _with_interval(create, "round")


def _with_interval(create: Callable[[Any], Any], interval: str) -> _PerEpoch:
    if not callable(create):
        wanted = "a function such as lambda optimizer: StepLR(optimizer, 9)"
        raise bad_value(f"per_{interval}", type(create).__name__, wanted)
    return _PerEpoch(create, interval)


def is_per_round(schedule: object) -> TypeGuard[TorchScheduler | OwnScheduler]:
    """True for a torch scheduler that steps after each communication round."""
    return isinstance(schedule, TorchScheduler | OwnScheduler) and schedule.interval == "round"


class _PerEpoch:
    """A scheduler's function with its interval, which so becomes part of the function's digest."""

    def __init__(self, create: Callable[[Any], Any], interval: str | tuple[int, ...]) -> None:
        self.create, self.interval = create, interval
        unit = "round" if interval == "round" else "epoch"
        self.__name__ = f"{getattr(getattr(create, 'func', create), '__name__', 'scheduler').strip('<>')} per {unit}"

    def __call__(self, optimizer: Any) -> Any:
        return self.create(optimizer)


def _epoch_ends(steps_for: Callable[[float], int], steps: int) -> tuple[int, ...]:
    """Return the steps that complete an epoch before the run ends. Epochs need not have a whole number of steps."""
    return tuple(takewhile(lambda step: step < min(steps, MOST_STEPS), map(steps_for, count(1))))


def lacks_interval(schedule: object) -> TypeGuard[TorchScheduler | OwnScheduler]:
    """True for a torch scheduler whose user has not said when it steps. In a run by steps, it does so per step."""
    return isinstance(schedule, TorchScheduler | OwnScheduler) and schedule.interval is None


def _interval_of(schedule: TorchScheduler | OwnScheduler) -> str | tuple[int, ...]:
    return "step" if schedule.interval is None else schedule.interval


def _stand_in(lr: float) -> Any:
    import torch

    return torch.optim.SGD([torch.zeros(1, device="cpu")], lr=lr, momentum=MOMENTUM)


def _played(schedule: TorchScheduler | OwnScheduler, steps: int) -> list[float]:
    """Play the scheduler through on an optimizer that stands in, so that a rate depends on the step alone."""
    if not schedule.lr > 0:
        raise bad_value("lr", schedule.lr, "a number greater than 0")
    if steps > MOST_STEPS:
        raise InputError(f"got a torch scheduler for {steps} steps; expected at most {MOST_STEPS}")
    interval = _interval_of(schedule)
    if interval in ("epoch", "round"):
        raise InputError(f"learning_rate: got {interval}s, whose steps only a run knows; expected steps, or run.rates")
    ends = range(1, steps) if isinstance(interval, str) else sorted(step for step in interval if step < steps)
    optimizer = _stand_in(schedule.lr)
    (group,) = optimizer.param_groups
    try:
        scheduler = schedule.create(optimizer)
        optimizer.step()
        rates = [float(group["lr"])]
        for _ in ends:
            scheduler.step()
            rates.append(float(group["lr"]))
    except KnobError, BdbQuit:
        raise
    except Exception as error:
        wanted = f"a torch scheduler that takes {len(ends) + 1} steps without looking at a metric"
        raise InputError(f"got {schedule.kind}, which fails ({error}); expected {wanted}") from error
    if group["momentum"] != MOMENTUM:
        raise InputError(f"got {schedule.kind}, which also changes the momentum; expected cycle_momentum=False")
    if wrong := [rate for rate in rates if not 0 <= rate < math.inf]:
        raise InputError(f"got {schedule.kind} with the learning rate {wrong[0]:g}; expected finite ones of at least 0")
    return rates if interval == "step" else [rates[bisect_right(ends, step)] for step in range(steps)]


_rates = lru_cache(maxsize=16)(_played)
