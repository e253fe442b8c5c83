"""Scale a run's learning rate with its batch size.

The linear rule is that of Goyal et al. 2017 (arXiv:1706.02677), the square-root rule that of Hoffer et al. 2017
(arXiv:1705.08741).
"""

from __future__ import annotations

from dataclasses import dataclass
from numbers import Integral
from typing import TYPE_CHECKING

from dsgd.errors import KnobError, bad_value

if TYPE_CHECKING:
    from dsgd.optim.learning_rates import LearningRate

EXPONENTS = {"linear": 1.0, "sqrt": 0.5}  # of the batch size, by rule
BASES = ("base_batch_size", "base_total_batch_size")


@dataclass(frozen=True)
class LrScaling:
    """Multiply every learning rate of a run's schedule by its batch size over a base, or by the square root of that.

    Give one of the two bases. They differ only in whether the learning rate also follows the number of replicas.

    Args:
        name: The rule, linear or sqrt.
        base_batch_size: The batch size per replica at which the run has the learning rate `lr`.
        base_total_batch_size: The total batch size, `n * batch_size`, at which the run has the learning rate `lr`.

    >>> LrScaling("sqrt", base_total_batch_size=64).factor(batch_size=32, n=8)
    2.0
    """

    name: str
    base_batch_size: int | None = None
    base_total_batch_size: int | None = None

    def __post_init__(self) -> None:
        if self.name not in EXPONENTS:
            raise bad_value("name", self.name, " or ".join(EXPONENTS))
        bases = {name: size for name in BASES if (size := getattr(self, name)) is not None}
        if not bases:
            raise KnobError(
                "base_batch_size",
                "got none; expected the batch size per replica at which lr holds, such as "
                "lr_scaling.base_batch_size=32, or lr_scaling.base_total_batch_size for n * batch_size",
            )
        if len(bases) > 1:
            raise bad_value("base_total_batch_size", self.base_total_batch_size, "none beside base_batch_size")
        ((name, size),) = bases.items()
        if isinstance(size, bool) or not isinstance(size, Integral) or size < 1:
            raise bad_value(name, size, "a whole number of at least 1")
        # A run's key spells this number, so numpy's must become what a configuration gives.
        object.__setattr__(self, name, int(size))

    def factor(self, batch_size: int, n: int) -> float:
        """Return the factor of the learning rate for n replicas with this batch size each."""
        if self.base_batch_size is not None:
            ratio = batch_size / self.base_batch_size
        else:
            assert self.base_total_batch_size is not None
            ratio = n * batch_size / self.base_total_batch_size
        return float(ratio ** EXPONENTS[self.name])


@dataclass(frozen=True)
class ScaledSchedule:
    """A schedule times a factor: the `rates` of a run with `lr_scaling`."""

    schedule: LearningRate
    factor: float

    def at(self, step: int, steps: int) -> float:
        return self.factor * self.schedule.at(step, steps)
