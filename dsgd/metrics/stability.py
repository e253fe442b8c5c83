"""The edge of stability: the Hessian's largest eigenvalue relative to the largest for which training is stable.

Agarwala & Dauphin 2023, arXiv 2302.08692; the edges are those of `dsgd.metrics.step_rule`. The ones for replicas are
our own derivation.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, ClassVar

from dsgd.declarations import FIRST_VALUE
from dsgd.ensemble.gpu_errors import is_fatal
from dsgd.ensemble.resources import ran_out
from dsgd.ensemble.rng import generator
from dsgd.errors import bad_value, check_least
from dsgd.gossip import PeerLost
from dsgd.metrics.consensus import equal_up_to_rounding
from dsgd.metrics.metric import Snapshot, Values, check_every
from dsgd.metrics.numerics.fixed_scale import find_scale, row_lengths, with_recomputed_statistics
from dsgd.metrics.numerics.hessian import Hessian, NoHessian, failing_together, largest_ritz_value
from dsgd.metrics.numerics.probe_loss import ProbeLoss, computes_in_float32, named, probe_losses, replica_losses
from dsgd.metrics.numerics.training_hessian import training_hessian
from dsgd.metrics.step_rule import StepRule

if TYPE_CHECKING:
    from numpy.random import Generator
    from torch import Tensor

# Under a smaller loss, the probabilities of a softmax are too near to 1 for float32 to give their curvature.
LEAST_LOSS_IN_FLOAT32 = 1e-4


class _NeedsFloat64(Exception):
    """Float32 cannot give an eigenvalue of this measurement."""


@dataclass(frozen=True)
class StabilityEdge:
    """Largest Hessian eigenvalue over the stability threshold of the run's next step: 1 at the edge of stability.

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

    - `examples`: the number of training examples for the loss, a fixed sample
    - `products`: the most Lanczos steps, each a product with the Hessian
    - `replicas`: compute the values of the replicas too
    - `every`: steps between measurements (0: only at the end; None: the run's `measure_every`)
    - `twins`: add `TWIN_edge_lambda_max` and `TWIN_edge_residual`, the eigenvalue at each twin
    - `tolerance`: stop once the residual is below this fraction of the eigenvalue. From 0.001 on, the averaged model
      and the twins of a float32 run are measured in float32, unless the loss is nearly 0 or needs finite differences.
    - `final_twins`: the names of twins whose eigenvalue is computed only at the end of the run
    - `fixed_scale`: at the end of the run, add `edge_fixed_lambda_max`, the eigenvalue with rows of length 1 before
      each normalization and recomputed running statistics. `edge_scale` says whether the model allows that.
    - `training_mode`: False leaves the `edge_training_` columns empty, which saves an eigenvalue where the modes differ
    - `only_at`: measure after these steps alone, in place of `every` and the end
    """

    by_workers: ClassVar[bool] = True
    reads_rule: ClassVar[bool] = True

    examples: int = 1000
    products: int = 24
    replicas: bool = True
    every: int | None = None
    twins: bool = False
    tolerance: float = field(default=0.0, kw_only=True)
    final_twins: tuple[str, ...] = field(default=(), kw_only=True)
    fixed_scale: bool = field(default=False, kw_only=True, metadata={FIRST_VALUE: False})
    training_mode: bool = field(default=True, kw_only=True, metadata={FIRST_VALUE: True})
    only_at: tuple[int, ...] = field(default=(), kw_only=True, metadata={FIRST_VALUE: ()})

    def __post_init__(self) -> None:
        check_every(self.every, self.only_at)
        check_least(self, examples=1, products=2)
        if not 0 <= self.tolerance < 1:
            raise bad_value("tolerance", self.tolerance, "a fraction of the eigenvalue, at least 0 and below 1")

    def __call__(self, snapshot: Snapshot) -> Values:
        if self.tolerance >= 1e-3 and computes_in_float32(snapshot):
            with suppress(_NeedsFloat64):
                return self._measure(snapshot, float64=False)
        return self._measure(snapshot, float64=True)

    def _measure(self, snapshot: Snapshot, float64: bool) -> Values:
        around, missing = probe_losses(snapshot, self.examples, float64), list[str]()
        rule, seed, peers, matrix = snapshot.rule, snapshot.seed, snapshot.peers, snapshot.params.matrix
        mean = self._of(around[""].hessian, rule, seed, missing)
        trained = dict.fromkeys(mean)
        try:
            if self.training_mode:
                training = training_hessian(snapshot, around[""])
                trained = mean if training is None else self._of(training, rule, seed, missing)
        except (RuntimeError, ValueError) as error:  # the values of evaluation mode still hold
            if _ends_measurement(error, snapshot):
                raise
            reason = str(error).partition("\n")[0]
            missing.append(f"the Hessian cannot be computed in training mode ({reason})")
        training = None  # frees its graphs
        values: Values = {f"edge_{name}": value for name, value in mean.items()}
        values |= {f"edge_training_{name}": trained[name] for name in ("lambda_max", "residual", "predicted", "ratio")}

        # Every twin begins at the mean model.
        at_start = self.twins and not snapshot.step and equal_up_to_rounding(matrix, peers)
        for twin in snapshot.twins if self.twins else ():
            if snapshot.last or twin not in self.final_twins:
                own = mean if at_start else self._largest(around[twin].hessian, seed, missing)
                values |= {f"{twin}_edge_{name}": own[name] for name in ("lambda_max", "residual")}
        if self.fixed_scale and snapshot.last:
            values |= self._at_fixed_scale(snapshot, around, missing)
        del around

        if self.replicas:
            losses = replica_losses(snapshot, self.examples)
            alike = snapshot.shards is None and equal_up_to_rounding(matrix, peers)
            means = mean if alike else self._of_replicas(snapshot, losses, [*mean], missing)
            values |= {f"edge_{name}_replicas": value for name, value in means.items()}
            try:
                values["edge_ensemble"] = self._of_ensemble(snapshot, losses)
            except NoHessian as error:
                values["edge_ensemble"] = None
                missing.append(str(error))
        return values | ({"edge_missing": missing[0]} if missing else {})

    def try_out(self, snapshot: Snapshot) -> Values:
        """Take the fewest Lanczos steps, for the mean model alone."""
        return replace(self, products=2, replicas=False)(snapshot)

    def _at_fixed_scale(self, snapshot: Snapshot, around: Mapping[str, ProbeLoss], missing: list[str]) -> Values:
        """Return `edge_scale`, and the eigenvalues at a fixed scale if the model has one."""
        try:
            scale, layers, reason = find_scale(snapshot, around[""])
            values: Values = {"edge_scale": scale}
            if reason:
                values["edge_scale_reason"] = reason
            if scale in ("plain", "trained"):
                return values
            for model in around if self.twins else [""]:
                loss = with_recomputed_statistics(snapshot, around[model])
                lengths = row_lengths(loss, layers)
                largest = self._largest(loss.hessian, snapshot.seed, missing, lengths)
                values |= {named(model, f"edge_fixed_{name}"): value for name, value in largest.items()}
                del loss  # frees its graphs
        except (RuntimeError, ValueError) as error:  # the values at the trained scale still hold
            if _ends_measurement(error, snapshot):
                raise
            cause = str(error).partition("\n")[0]
            return {"edge_scale": "trained", "edge_scale_reason": f"rescaling failed ({cause})"}
        return values

    def _largest(
        self, hessian: Hessian, seed: int, missing: list[str], lengths: Tensor | None = None
    ) -> dict[str, float | None]:
        """Return the largest eigenvalue and its residual; or None for both, and add the reason to `missing`.

        With `lengths` (d,), the diagonal of D, they are those of D H D.
        """
        point, narrow = hessian.point, hessian.point.itemsize < 8

        def product(v: Tensor) -> Tensor:
            if lengths is None:
                found = hessian.products(v[None])[0]
            else:
                found = hessian.products((lengths * v)[None])[0].mul_(lengths)
            if narrow and (hessian.by_differences or abs(hessian.loss) < LEAST_LOSS_IN_FLOAT32):
                raise _NeedsFloat64
            return found

        try:
            value, residual = largest_ritz_value(
                product, _normal(generator(seed, "edge"), point), self.products, self.tolerance, hessian.peers.agreed
            )
        except NoHessian as error:
            if narrow:
                raise _NeedsFloat64 from error
            missing.append(str(error))
            return {"lambda_max": None, "residual": None}
        if narrow and math.isnan(value):  # an overflow
            raise _NeedsFloat64
        return {"lambda_max": value, "residual": residual}

    def _of(self, loss: Hessian, rule: StepRule | None, seed: int, missing: list[str]) -> dict[str, float | None]:
        found, g = self._largest(loss, seed, missing), loss.gradient
        length = float(g.norm())
        if rule is None or not rule.lr:
            return found | {"gradient": length, "gamma": None, "predicted": None, "ratio": None}
        gamma = _gamma(loss, g, rule)
        edge = rule.edge(length, gamma)
        ratio = found["lambda_max"] / edge if edge and found["lambda_max"] is not None else None
        return found | {"gradient": length, "gamma": gamma, "predicted": edge, "ratio": ratio}

    def _of_replicas(
        self, snapshot: Snapshot, losses: Sequence[ProbeLoss], names: Sequence[str], missing: list[str]
    ) -> dict[str, float | None]:
        """Return the means over all replicas, None where any has no value. Each worker measures its own `losses`."""
        import torch

        peers, like, reasons = snapshot.peers, snapshot.params.matrix, list[str]()
        with failing_together(peers, like):
            each = [self._of(replace(loss).hessian, snapshot.rule, snapshot.seed, reasons) for loss in losses]
        try:  # tells the reason to all workers
            with failing_together(peers, like):
                if reasons:
                    raise NoHessian(reasons[0])
        except NoHessian as error:
            missing.append(str(error))
        own = [(sum(one[name] or 0.0 for one in each), sum(one[name] is None for one in each)) for name in names]
        sums, n = peers.total(like.new_tensor(own, dtype=torch.float64)).tolist(), len(peers.counted or losses)
        return {name: None if lacking else total / n for name, (total, lacking) in zip(names, sums, strict=True)}

    def _of_ensemble(self, snapshot: Snapshot, losses: Sequence[ProbeLoss]) -> float | None:
        """Return the largest eigenvalue of lr A H A - W. Each worker holds a column slice (n, width) of a vector."""
        import torch

        rule, peers, n = snapshot.rule, snapshot.peers, len(snapshot.peers.counted or losses)
        if rule is None or rule.mixing is None or rule.around is None or len(rule.mixing) != n:
            return None  # the last case: some replicas are in quarantine
        like, lr, workers = losses[0].point, rule.lr, peers.communicator
        W, A = (torch.from_numpy(matrix).to(like) for matrix in (rule.mixing, rule.around))

        def product(flat: Tensor) -> Tensor:
            columns = flat.view(n, -1)
            rows = workers.to_rows(A @ columns, workers.blocks, len(like)) if workers else A @ columns
            with failing_together(peers, like):
                for loss, row in zip(losses, rows, strict=True):
                    row.copy_(loss.hessian.products(row[None])[0])
            return (lr * A @ (workers.to_columns(rows) if workers else rows)).sub_(W @ columns).flatten()

        stream = generator(snapshot.seed, "edge")
        start = (peers.column_slice(_normal(stream, like)) for _ in range(n))
        return largest_ritz_value(product, torch.cat([*start]), self.products, self.tolerance, peers.total)[0]


def _ends_measurement(error: Exception, snapshot: Snapshot) -> bool:
    """True if the measurement cannot go on without the part that raised this error."""
    if isinstance(error, PeerLost):
        return True
    if ran_out(error):  # the other workers may wait in a sum that this one would skip
        return snapshot.peers.communicator is not None and not hasattr(error, "in_all_workers")
    return is_fatal(error)


def _gamma(loss: Hessian, g: Tensor, rule: StepRule) -> float:
    """Return |g| over the length of the gradient uphill, if the rule rescales by it."""
    length = float(g.norm())
    if not rule.rescaled or not length:
        return 1.0
    uphill = loss.gradients((loss.point + rule.uphill(length) * g)[None])[0]
    return length / float(uphill.norm())


def _normal(stream: Generator, like: Tensor) -> Tensor:
    import torch

    return torch.from_numpy(stream.standard_normal(len(like))).to(like)
