"""Gradient noise: the variance of single-example gradients at the mean model."""

from __future__ import annotations

from dataclasses import dataclass

from dsgd.errors import check_least
from dsgd.metrics.metric import Snapshot, Values, check_every
from dsgd.metrics.numerics.probe_loss import named, probe_losses


@dataclass(frozen=True)
class GradientNoise:
    """Variance of single examples' gradients, `gradient_variance`, and the squared norm of their mean.

    `gradient_variance` = tr Cov of one example's gradient and `gradient_norm_squared` = |their mean|^2, in float64,
    also for twins. A mini-batch of B drawn with replacement has gradient noise of variance gradient_variance / B. The
    implicit regulariser of centralized SGD from this noise is lr / (4 B) gradient_variance (Smith et al. 2021, arXiv
    2101.12176).

    - `examples`: the number of training examples, a fixed sample
    - `every`: steps between measurements (0: only at the end; None: the run's `measure_every`)
    """

    examples: int = 1000
    every: int | None = 0

    def __post_init__(self) -> None:
        check_every(self.every)
        check_least(self, examples=1)

    def __call__(self, snapshot: Snapshot) -> Values:
        values: Values = {}
        for name, loss in probe_losses(snapshot, self.examples).items():
            squared = float(loss.gradients(loss.point[None]).square().sum())
            variance = float(loss.squared_gradient_norms().mean()) - squared
            values |= {named(name, "gradient_variance"): variance, named(name, "gradient_norm_squared"): squared}
        return values
