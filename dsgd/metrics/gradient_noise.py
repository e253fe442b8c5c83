"""Gradient noise: the variance of single-example gradients at the mean model."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import ClassVar

from dsgd.declarations import FIRST_VALUE
from dsgd.ensemble.gpu_errors import is_fatal
from dsgd.errors import bad_value, check_least
from dsgd.metrics.metric import Snapshot, Values, check_every
from dsgd.metrics.numerics.probe_loss import ProbeLoss, computes_in_float32, named, probe_losses


@dataclass(frozen=True)
class GradientNoise:
    """Variance of single examples' gradients, `gradient_variance`, and the squared norm of their mean.

    `gradient_variance` = tr Cov of one example's gradient and `gradient_norm_squared` = |their mean|^2, in float64,
    also for twins. A mini-batch of B drawn with replacement has gradient noise of variance gradient_variance / B. The
    implicit regulariser of centralized SGD from this noise is lr / (4 B) gradient_variance (Smith et al. 2021, arXiv
    2101.12176).

    - `examples`: the number of training examples, a fixed sample
    - `every`: steps between measurements (0: only at the end; None: the run's `measure_every`)
    - `twin`: measure only this twin, in float32 if the run is. If the module gives no gradient of a single example,
      the column `gradient_variance_missing` then has the reason, and the run goes on.
    - `only_at`: measure after these steps alone, in place of `every` and the end
    """

    by_workers: ClassVar[bool] = True

    examples: int = 1000
    every: int | None = 0
    twin: str = field(default="", kw_only=True, metadata={FIRST_VALUE: ""})
    only_at: tuple[int, ...] = field(default=(), kw_only=True, metadata={FIRST_VALUE: ()})

    def __post_init__(self) -> None:
        check_every(self.every, self.only_at)
        check_least(self, examples=1)

    def __call__(self, snapshot: Snapshot) -> Values:
        if self.twin:
            return self._of_twin(snapshot)
        values: Values = {}
        for name, loss in probe_losses(snapshot, self.examples).items():
            values |= _columns(name, loss)
        return values

    def _of_twin(self, snapshot: Snapshot) -> Values:
        if self.twin not in snapshot.twins:
            raise bad_value("twin", self.twin, f"one of the run's twins, {[*snapshot.twins]}")
        loss = probe_losses(snapshot, self.examples, float64=not computes_in_float32(snapshot))[self.twin]
        try:
            if not loss.is_separable():
                return {"gradient_variance_missing": "an example's loss depends on the others in its batch"}
            return _columns(self.twin, loss)
        except Exception as error:  # a user's module may raise anything for a single example
            if is_fatal(error):
                raise
            return {"gradient_variance_missing": str(error).partition("\n")[0]}


def _columns(model: str, loss: ProbeLoss) -> Values:
    squared = float(loss.gradients(loss.point[None]).square().sum())
    variance = float(loss.squared_gradient_norms().mean()) - squared
    return {named(model, "gradient_variance"): variance, named(model, "gradient_norm_squared"): squared}
