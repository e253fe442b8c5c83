"""The trace of the Gauss-Newton matrix, which equals the Hessian's where the data are fitted."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, ClassVar

from dsgd.errors import check_least
from dsgd.metrics.metric import Snapshot, Values, check_every
from dsgd.metrics.numerics.hessian import failing_together
from dsgd.metrics.numerics.probe_loss import NUMBERS_AT_ONCE, ProbeLoss, named, probe_losses

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True)
class GaussNewton:
    """Trace of the Gauss-Newton matrix, the term of the Hessian that remains when the data are fitted.

    `gauss_newton_trace` is the trace of the mean of J^T l'' J, J the Jacobian of an example's outputs, l'' its loss's
    Hessian by the outputs. It is exact, in float64, at the mean model and at the twins, whose name it starts with. It
    is None if the output is itself the loss.

    It equals the trace of the loss's Hessian where losses are 0. For a two-layer ReLU network it does so everywhere
    except at kinks, because an output has no second derivative by a single parameter. Under (f - y)^2 it is 2 mean
    |grad f|^2 (Wen, Li & Ma 2023, arXiv 2307.11007, lemma 4.1).

    - `examples`: the number of training examples, a fixed sample
    - `every`: steps between measurements (0: only at the end; None: the run's `measure_every`)
    """

    by_workers: ClassVar[bool] = True

    examples: int = 1000
    every: int | None = 0

    def __post_init__(self) -> None:
        check_every(self.every)
        check_least(self, examples=1)

    def __call__(self, snapshot: Snapshot) -> Values:
        losses = probe_losses(snapshot, self.examples)
        return {named(name, "gauss_newton_trace"): _trace(loss) for name, loss in losses.items()}


def _trace(loss: ProbeLoss) -> float | None:
    from torch.func import grad, jacrev, vmap

    if loss.network.criterion == "output" or loss.network.targets == "positions":
        return None

    def of_one(x: Tensor, y: Tensor) -> Tensor:
        def outputs(row: Tensor) -> Tensor:
            return loss.outputs_at(row, x[None])[0]

        def value(out: Tensor) -> Tensor:
            return loss.network.criterion_of(out[None], y[None])[0]

        jacobian: Tensor = jacrev(outputs)(loss.point)
        curved: Tensor = jacrev(grad(value))(outputs(loss.point))
        return (curved @ jacobian * jacobian).sum()

    outputs_of_one = loss.outputs_at(loss.point, loss.split.x[:1]).shape[-1]
    at_once = max(1, NUMBERS_AT_ONCE // (outputs_of_one * loss.network.size))
    own, total = [*loss.peers.share(range(len(loss.split.y)))], loss.point.new_zeros(1)
    with failing_together(loss.peers, total):
        if own:
            total += vmap(of_one, chunk_size=at_once)(loss.split.x[own], loss.split.y[own]).sum()
    return float(loss.peers.total(total)) / len(loss.split.y)
