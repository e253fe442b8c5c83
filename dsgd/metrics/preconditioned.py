"""Curvature in the units of AdamW's steps, which are longer for parameters with small gradients."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, ClassVar

from dsgd.ensemble.rng import generator
from dsgd.errors import check_least
from dsgd.metrics.metric import Snapshot, Values, check_every
from dsgd.metrics.numerics.hessian import largest_ritz_value
from dsgd.metrics.numerics.probe_loss import named, probe_losses

if TYPE_CHECKING:
    from torch import Tensor

    from dsgd.metrics.numerics.probe_loss import ProbeLoss


@dataclass(frozen=True)
class Preconditioned:
    """The largest Hessian eigenvalue in the units of AdamW's steps, for the averaged model and the twins.

    `preconditioned_lambda_max` is that of P^(-1/2) H P^(-1/2), in float64. P is the diagonal matrix by which AdamW
    divides its steps, sqrt(v) + eps with the bias correction; for the mean model it is the mean over the replicas.
    `preconditioned_residual` bounds the error. Full-batch AdamW is stable up to 2 (1 + beta1) / (1 - beta1) / lr: Cohen
    et al. 2022, arXiv 2207.14484. Values are None with other optimizers, before the first step, and for models with
    batch normalisation: it makes the loss independent of some parameters, whose P is nearly 0.

    - `examples`: the number of training examples for the loss, a fixed sample
    - `products`: the most Lanczos steps, each a product with the Hessian
    - `every`: steps between measurements (0: only at the end; None: the run's `measure_every`)
    """

    by_workers: ClassVar[bool] = True
    reads_scales: ClassVar[bool] = True

    examples: int = 1000
    products: int = 60
    every: int | None = 0

    def __post_init__(self) -> None:
        check_every(self.every)
        check_least(self, examples=1, products=2)

    def __call__(self, snapshot: Snapshot) -> Values:
        values: Values = {}
        for name, loss in probe_losses(snapshot, self.examples).items():
            value, residual = self._of(loss, snapshot.scales.get(name), snapshot.seed)
            values[named(name, "preconditioned_lambda_max")] = value
            values[named(name, "preconditioned_residual")] = residual
        return values

    def try_out(self, snapshot: Snapshot) -> Values:
        """Take the fewest Lanczos steps."""
        replace(self, products=2)(snapshot)
        return {}

    def _of(self, loss: ProbeLoss, scale: Tensor | None, seed: int) -> tuple[float | None, float | None]:
        import torch

        if scale is None or len(loss.statistics):
            return None, None
        root = scale.to(loss.point).sqrt()
        start = torch.from_numpy(generator(seed, "preconditioned").standard_normal(loss.hessian.d)).to(loss.point)
        return largest_ritz_value(
            lambda v: loss.hessian.products((v / root)[None])[0] / root, start, self.products, reduce=loss.peers.agreed
        )
