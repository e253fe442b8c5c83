"""The regulariser that the replicas' spread adds to the loss: Zhu et al. 2023, arXiv 2306.02913, theorem 1."""

from __future__ import annotations

from dataclasses import dataclass

from dsgd.errors import check_least
from dsgd.metrics.metric import Snapshot, Values, check_every
from dsgd.metrics.numerics.probe_loss import named, probe_losses


@dataclass(frozen=True)
class Regulariser:
    """Rise of the training loss from a model w to the points w +- delta_j, with the replicas' deviations delta_j.

    `regulariser` is the mean of L(w +- delta_j) - L(w) at the mean model. It is tr(H Xi) / 2 to second order, and
    unlike that it sees kinks. `TWIN_regulariser` is the same around each twin, with the same deviations.

    - `examples`: the number of training examples for the loss, a fixed sample
    - `every`: steps between measurements (0: only at the end; None: the run's `measure_every`)
    """

    examples: int = 1000
    every: int | None = None

    def __post_init__(self) -> None:
        check_every(self.every)
        check_least(self, examples=1)

    def __call__(self, snapshot: Snapshot) -> Values:
        replicas = snapshot.params.matrix.double()
        deviations = replicas - replicas.mean(dim=0)
        values: Values = {}
        for whose, loss in probe_losses(snapshot, self.examples).items():
            rise = 0.0
            if deviations.any():
                around = loss.losses(loss.point + deviations) + loss.losses(loss.point - deviations)
                rise = float(around.mean() / 2 - loss.losses(loss.point[None])[0])
            values[named(whose, "regulariser")] = rise
        return values
