"""The edge of stability: the Hessian's largest eigenvalue relative to the largest for which training is stable.

Agarwala & Dauphin 2023, arXiv 2302.08692; the edges are those of `dsgd.metrics.step_rule`. The ones for replicas are
our own derivation.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from statistics import fmean
from typing import TYPE_CHECKING, ClassVar

from dsgd.ensemble.rng import generator
from dsgd.errors import check_least
from dsgd.metrics.consensus import equal_up_to_rounding
from dsgd.metrics.metric import Snapshot, Values, check_every
from dsgd.metrics.numerics.hessian import Hessian, NoHessian, largest_ritz_value
from dsgd.metrics.numerics.probe_loss import ProbeLoss, probe_losses, replica_losses
from dsgd.metrics.numerics.training_hessian import training_hessian
from dsgd.metrics.step_rule import StepRule

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True)
class StabilityEdge:
    """Largest eigenvalue of the Hessian over the largest for which the run's next step is stable: 1 at the edge.

    For the mean model, in float64: `edge_lambda_max` is the eigenvalue, with its residual `edge_residual`.
    `edge_gradient` is the length of the gradient, and `edge_gamma` the factor by which a rescaled gradient (SSAM) is
    shortened. `edge_predicted` is the stable limit, from these, the step's learning rate, rho, momentum, weight decay
    and, in the order `consensus`, the smallest eigenvalue of W. `edge_ratio` is `edge_lambda_max` / `edge_predicted`.
    Values are None if no edge is known.

    Those are values of evaluation mode. With batch normalisation or dropout, stability depends on the loss in training
    mode: compare `edge_training_lambda_max` (residual `edge_training_residual`) with `edge_training_predicted`, or read
    their quotient `edge_training_ratio`. That loss has fixed dropout masks and the batch statistics of one replica's
    mini-batches. Where the modes do not differ, the values are the same. An eigenvalue that neither autograd nor
    differences of gradients give is None, and the column `edge_missing` then has the reason.

    `_replicas` are means over replicas of the same values, each with the loss on its own training examples.
    `edge_ensemble`, for plain gradients without momentum, is the largest eigenvalue of lr A H A - W on the replicas'
    joint space, with H of each one's own loss, A = 1 in the order `consensus` and else W^(1/2). A step multiplies by
    its negative, so 1 is the edge of the ensemble, whatever its shards. It is None if W has negative eigenvalues in the
    other orders.

    - `examples`: the number of training examples for the loss, the first ones
    - `products`: the number of Lanczos steps, each a product with the Hessian
    - `replicas`: compute the values of the replicas too
    - `every`: steps between measurements (0: only at the end; None: the run's `measure_every`)
    - `twins`: add `TWIN_edge_lambda_max` and `TWIN_edge_residual`, the eigenvalue at each twin
    """

    reads_rule: ClassVar[bool] = True

    examples: int = 1000
    products: int = 24
    replicas: bool = True
    every: int | None = None
    twins: bool = False

    def __post_init__(self) -> None:
        check_every(self.every)
        check_least(self, examples=1, products=2)

    def __call__(self, snapshot: Snapshot) -> Values:
        around, rule = probe_losses(snapshot, self.examples), snapshot.rule
        averaged, missing = around.pop(""), list[str]()
        mean = self._of(averaged, rule, snapshot.seed, missing)
        averaged = replace(averaged)  # without the graph of its gradient
        try:
            training = training_hessian(snapshot, averaged)
            trained = mean if training is None else self._of(training, rule, snapshot.seed, missing)
        except (RuntimeError, ValueError) as error:  # the values of evaluation mode still hold
            trained, reason = dict.fromkeys(mean), str(error).partition("\n")[0]
            missing.append(f"the Hessian cannot be computed in training mode ({reason})")
        values: Values = {f"edge_{name}": value for name, value in mean.items()}
        values |= {f"edge_training_{name}": trained[name] for name in ("lambda_max", "residual", "predicted", "ratio")}
        for twin in [*around] if self.twins else ():
            loss = around.pop(twin)
            # Every twin begins at the mean model.
            at_start = not snapshot.step and equal_up_to_rounding(snapshot.params.matrix)
            own = mean if at_start else self._largest(loss.hessian, snapshot.seed, missing)
            values |= {f"{twin}_edge_{name}": own[name] for name in ("lambda_max", "residual")}
        if self.replicas:
            each, alike = [mean], snapshot.shards is None and equal_up_to_rounding(snapshot.params.matrix)
            losses = replica_losses(snapshot, self.examples)
            if not alike:
                each = [self._of(loss, rule, snapshot.seed, missing) for loss in losses]
            values |= {f"edge_{name}_replicas": _mean([one[name] for one in each]) for name in mean}
            try:
                values["edge_ensemble"] = self._of_ensemble(losses, rule, snapshot.seed)
            except NoHessian as error:
                values["edge_ensemble"] = None
                missing.append(str(error))
        return values | ({"edge_missing": missing[0]} if missing else {})

    def try_out(self, snapshot: Snapshot) -> Values:
        """Take the fewest Lanczos steps, for the mean model alone."""
        return replace(self, products=2, replicas=False)(snapshot)

    def _largest(self, hessian: Hessian, seed: int, missing: list[str]) -> dict[str, float | None]:
        """Return the largest eigenvalue and its residual; or None for both, and add the reason to `missing`."""
        start = _start(hessian.point, seed)
        try:
            value, residual = largest_ritz_value(lambda v: hessian.products(v[None])[0], start, self.products)
        except NoHessian as error:
            missing.append(str(error))
            return {"lambda_max": None, "residual": None}
        return {"lambda_max": value, "residual": residual}

    def _of(
        self, loss: ProbeLoss | Hessian, rule: StepRule | None, seed: int, missing: list[str]
    ) -> dict[str, float | None]:
        found = self._largest(loss if isinstance(loss, Hessian) else loss.hessian, seed, missing)
        g = loss.gradients(loss.point[None])[0]
        length = float(g.norm())
        if rule is None or not rule.lr:
            return found | {"gradient": length, "gamma": None, "predicted": None, "ratio": None}
        gamma = _gamma(loss, g, rule)
        edge = rule.edge(length, gamma)
        ratio = found["lambda_max"] / edge if edge and found["lambda_max"] is not None else None
        return found | {"gradient": length, "gamma": gamma, "predicted": edge, "ratio": ratio}

    def _of_ensemble(self, losses: Sequence[ProbeLoss], rule: StepRule | None, seed: int) -> float | None:
        import torch

        if rule is None or rule.mixing is None or rule.around is None or len(rule.mixing) != len(losses):
            return None  # the last case: some replicas are in quarantine
        like, lr = losses[0].point, rule.lr
        W, A = (torch.from_numpy(matrix).to(like) for matrix in (rule.mixing, rule.around))

        def product(flat: Tensor) -> Tensor:
            rows = flat.view(len(losses), -1)
            curved = [loss.hessian.products(row[None]) for loss, row in zip(losses, A @ rows, strict=True)]
            return (lr * A @ torch.cat(curved) - W @ rows).flatten()

        return largest_ritz_value(product, _start(like.new_empty(len(losses) * len(like)), seed), self.products)[0]


def _gamma(loss: ProbeLoss | Hessian, g: Tensor, rule: StepRule) -> float:
    """Return |g| over the length of the gradient uphill, if the rule rescales by it."""
    length = float(g.norm())
    if not rule.rescaled or not length:
        return 1.0
    uphill = loss.gradients((loss.point + rule.uphill(length) * g)[None])[0]
    return length / float(uphill.norm())


def _start(like: Tensor, seed: int) -> Tensor:
    import torch

    return torch.from_numpy(generator(seed, "edge").standard_normal(len(like))).to(like)


def _mean(values: Sequence[float | None]) -> float | None:
    found = [value for value in values if value is not None]
    return fmean(found) if len(found) == len(values) else None
