"""The common part of dp_sgd and decor."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Self

from dsgd.ensemble.objective import Batch, Objective
from dsgd.ensemble.params import Params
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import Memory, When
from dsgd.errors import KnobError, bad_value
from dsgd.gradients.gradient import Estimate
from dsgd.gradients.training import Training

OUTSIDE_A_RUN = (
    "got a private method that is not a run's gradient method; expected dsgd.Run(gradient=...) with dp_sgd or decor "
    "itself. dsgd only simulates privacy, since the seed reveals the noise: use Opacus to protect real data"
)


@contextmanager
def refusing_rewrites(batch: Batch, p: Params) -> Iterator[None]:
    """Refuse a user's module that writes to its parameters in this step, though it did not in the trial."""
    during, sums = batch.network.during, p.matrix.sum(dim=1).nan_to_num() if batch.network.real else None
    yield
    if during and during.rewritten.possible and not during.moved:
        batch.logits(p)  # the step would take this pass next, and keep what it writes
    in_place = sums is not None and not sums.equal(p.matrix.sum(dim=1).nan_to_num())
    if in_place or (during and during.rewritten.matrix is not None):
        raise KnobError("model", "got a pass that writes to parameters; expected none, since only gradients get noise")


class Private:
    """The settings of a private method. A run replaces them by a mechanism that knows its shards and its graph."""

    max_grad_norm: float
    epsilon: float | None
    delta: float

    def _check(self, **noises: float | None) -> None:
        """Raise ValueError for impossible parameters. `epsilon` replaces the first of the `noises`."""
        for name, value in {"max_grad_norm": self.max_grad_norm, "epsilon": self.epsilon}.items():
            if value is not None and not 0 < value < math.inf:
                raise bad_value(name, value, "a finite number greater than 0")
        if not 0 < self.delta < 1:
            raise bad_value("delta", self.delta, "a number between 0 and 1, such as 1e-5")
        for name, value in noises.items():
            if value is not None and not 0 <= value < math.inf:
                raise bad_value(name, value, "a finite number, at least 0")
        name, value = next(iter(noises.items()))
        if self.epsilon is not None and value is not None:
            raise KnobError("epsilon", f"got {self.epsilon:g} with {name}={value:g}; expected only one of the two")

    def init(self, p: Params) -> Memory:
        return {}

    def estimate(self, objective: Objective, p: Params, noise: Noise, memory: Memory, at: When) -> Estimate:
        """Refuse: a caller other than the run has no accountant."""
        raise KnobError("gradient", OUTSIDE_A_RUN)

    def within(self, training: Training) -> Self:
        """Refuse a training loop that is not dsgd's."""
        if training.topology is None:
            raise KnobError("gradient", OUTSIDE_A_RUN)
        return self
