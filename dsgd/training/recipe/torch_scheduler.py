"""Take the learning rates from any scheduler of `torch.optim.lr_scheduler`, which steps once a training step."""

from __future__ import annotations

import math
import warnings
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import lru_cache
from numbers import Real
from typing import Any

from dsgd.errors import InputError, KnobError, bad_value
from dsgd.training.recipe.torch_optim import Options, subclass

MOMENTUM = 0.5  # of the optimizer that stands in, to see if a scheduler changes it
MOST_STEPS = 10**7  # all rates are computed before the run
LENGTHS = ("T_max", "T_0", "step_size", "total_iters", "total_steps", "milestones", "_milestones")  # in torch's states


@dataclass(frozen=True)
class TorchScheduler:
    """A scheduler of `torch.optim.lr_scheduler` by name. What it calls epochs are steps.

    - `lr`: the learning rate that it starts from
    - `kind`: the name of its class, such as StepLR
    - `options`: its arguments by name
    """

    lr: float = 0.1
    kind: str = "ConstantLR"
    options: Options = field(default_factory=dict, hash=False)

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

    def check(self, steps: int) -> None:
        """Compute the rates now: what the function reads from outside may change before the run starts."""
        if steps not in self.rates:
            self.rates[steps] = _played(self, steps)

    def at(self, step: int, steps: int) -> float:
        self.check(steps)
        return self.rates[steps][min(step, steps - 1)]


def warn_of_epochs(schedule: object, epochs: float, steps: int) -> None:
    """Warn if all lengths of a torch scheduler are within a run's epochs, as in a loop that steps it once an epoch."""
    if not isinstance(schedule, TorchScheduler | OwnScheduler) or steps < 2 * epochs:
        return
    state = vars(schedule.create(_stand_in(schedule.lr)))
    given = [state[name] for name in LENGTHS if name in state]
    lengths = [length for one in given for length in (one if isinstance(one, Iterable) else [one])]
    if lengths and all(isinstance(length, Real) and length <= epochs for length in lengths):
        warnings.warn(
            f"learning_rate: got {schedule.kind} with a length of {max(lengths):g}, which counts steps, not epochs; "
            f"this run has {steps:,} steps for epochs={epochs}: give lengths in steps, or take multistep or cosine",
            stacklevel=2,
        )


def _stand_in(lr: float) -> Any:
    import torch

    return torch.optim.SGD([torch.zeros(1, device="cpu")], lr=lr, momentum=MOMENTUM)


def _played(schedule: TorchScheduler | OwnScheduler, steps: int) -> list[float]:
    """Play the scheduler through on an optimizer that stands in, so that a rate depends on the step alone."""
    if not schedule.lr > 0:
        raise bad_value("lr", schedule.lr, "a number greater than 0")
    if steps > MOST_STEPS:
        raise InputError(f"got a torch scheduler for {steps} steps; expected at most {MOST_STEPS}")
    optimizer = _stand_in(schedule.lr)
    (group,) = optimizer.param_groups
    try:
        scheduler = schedule.create(optimizer)
        optimizer.step()
        rates = [float(group["lr"])]
        for _ in range(steps - 1):
            scheduler.step()
            rates.append(float(group["lr"]))
    except KnobError:
        raise
    except Exception as error:
        wanted = f"a torch scheduler that takes {steps} steps without looking at a metric"
        raise InputError(f"got {schedule.kind}, which fails ({error}); expected {wanted}") from error
    if group["momentum"] != MOMENTUM:
        raise InputError(f"got {schedule.kind}, which also changes the momentum; expected cycle_momentum=False")
    if wrong := [rate for rate in rates if not 0 <= rate < math.inf]:
        raise InputError(f"got {schedule.kind} with the rate {wrong[0]:g}; expected finite ones of at least 0")
    return rates


_rates = lru_cache(maxsize=16)(_played)
