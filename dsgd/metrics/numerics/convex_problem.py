"""State a run of a linear model as a convex problem, and measure parameters against its minimum."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from dsgd.ensemble.kernels import arithmetic
from dsgd.ensemble.kernels.criteria import QUADRATIC, Criterion, binary_cross_entropy
from dsgd.ensemble.objective import Batch, Network
from dsgd.ensemble.params import Layout, Params
from dsgd.ensemble.rng import normal_rows
from dsgd.errors import KnobError
from dsgd.metrics.numerics.newton import UNRESOLVED, LinearLoss, minimize

if TYPE_CHECKING:
    from torch import Tensor

COMPARED = 64  # examples on which the module must give the outputs of a linear model
NOT_LINEAR = (
    "got optimum with a model that is not linear; expected model=linear, a module that computes W x + b, "
    "or other metrics, such as metrics=accuracy"
)


def linear_names(layout: Layout, inputs: int) -> list[str]:
    """Return the name of W, and that of b if there is one. Return none if the parameters have other shapes."""
    # W is the largest tensor. With a single input b is as large, and has fewer axes.
    names = sorted(layout.names, key=lambda name: (layout.spans[name][1], name in layout.weight_names), reverse=True)
    sizes = [layout.spans[name][1] for name in names]
    outputs = sizes[0] // max(inputs, 1)
    return names if sizes in ([outputs * inputs], [outputs * inputs, outputs]) else []


@dataclass(frozen=True, eq=False)
class ConvexProblem:
    """The function that a run minimizes: the mean of its honest nodes' training losses, plus weight decay.

    Args:
        network: The model and its loss.
        x: The training inputs.
        y: Their labels.
        shards: The indices of each honest node's examples; None if all draw from the whole set.
        weight_decay: The factor of |w|^2 / 2; None if the optimizer's weight decay is unknown or decoupled.
        decays_bias: False if only the tensors with two or more axes decay.
        obstacle: The setting by which the run minimizes something else; empty if it has none.
        by_shard_size: True if the mean weights the nodes by their numbers of examples.
    """

    network: Network
    x: Tensor
    y: Tensor
    shards: Sequence[Tensor] | None
    weight_decay: float | None
    decays_bias: bool = True
    obstacle: str = ""
    by_shard_size: bool = False
    _minima: dict[float, Minimum] = field(default_factory=dict, init=False, repr=False)

    def minimum(self, weight_decay: float | None = None) -> Minimum:
        """Return the minimum, which is computed once. A given `weight_decay` replaces the optimizer's."""
        if self.obstacle:
            raise KnobError("metrics", f"got optimum with {self.obstacle}; expected one fixed loss for all nodes")
        if weight_decay is None:
            weight_decay = self.weight_decay
        if weight_decay is None:
            got = "optimum with an optimizer whose weight decay is unknown, or no term of the loss"
            wanted = "optimizer=sgd, or that term's factor, as in metrics={name: optimum, weight_decay: 0}"
            raise KnobError("metrics", f"got {got}; expected {wanted}")
        if weight_decay not in self._minima:
            self._minima[weight_decay] = self._solved(weight_decay)
        return self._minima[weight_decay]

    def _solved(self, weight_decay: float) -> Minimum:
        import torch

        layout, inputs = self.network.layout, math.prod(self.x.shape[1:])
        names = linear_names(layout, inputs)
        if not names:
            raise KnobError("metrics", NOT_LINEAR)
        outputs = layout.spans[names[0]][1] // inputs
        # A bias is the weight of one more input, which is always 1.
        numbered = torch.arange(layout.d, device=self.y.device)
        places = torch.cat([layout.leaf(numbered, name).reshape(outputs, -1) for name in names], dim=1)
        loss = self._loss_of_linear_outputs(places)

        shares = self._shares()
        used = slice(None) if shares.all() else shares.nonzero().flatten()  # a slice copies nothing
        x, y = _with_ones(self.x[used], places), self.y[used]
        decay = x.new_full((x.shape[1],), weight_decay)
        if not self.decays_bias:
            decay[inputs:] = 0
            if names[0] not in layout.weight_names:  # weights with one axis count as a bias
                decay.zero_()
        is_quadratic = isinstance(self.network.criterion, str) and self.network.criterion in QUADRATIC
        f = LinearLoss(x, shares[used], decay, lambda z: loss(z, y), outputs, is_quadratic)
        return Minimum(f, places)

    def _shares(self) -> Tensor:
        """Return each example's weight (N,) in the mean over the nodes of their mean losses."""
        import torch

        shares = torch.zeros(len(self.y), dtype=torch.float64, device=self.y.device)
        if self.shards is None:
            return shares + 1 / len(self.y)
        examples = sum(map(len, self.shards))
        for shard in self.shards:
            share = 1 / examples if self.by_shard_size else 1 / (len(shard) * len(self.shards))
            shares.index_add_(0, shard, shares.new_full(shard.shape, share))
        return shares

    def _loss_of_linear_outputs(self, places: Tensor) -> Criterion:
        """Return the loss of W x + b, with the module's last activation in it. Raise KnobError for other modules."""
        network, layout = self.network.widening, self.network.call.layout
        draws = network.verdict is not None and network.verdict.habits.random
        has_state = network.statistics_layout.d or network.remembers
        if draws or has_state or network.model_loss or network.targets == "positions":
            raise KnobError("metrics", NOT_LINEAR)

        def loss(outputs: Tensor, y: Tensor) -> Tensor:
            return network.criterion_of(layout.with_both_classes(outputs), y)

        def logistic(outputs: Tensor, y: Tensor) -> Tensor:
            return binary_cross_entropy(outputs, y.reshape(outputs.shape).to(outputs.dtype))

        # A ReLU shows at one of the signs, and a clamp at large outputs. A sigmoid that dsgd undoes saturates there.
        scales = (1, -1) if layout.activation else (1, -1, 1e4, -1e4)
        probes = [self._probe(places, scale) for scale in scales]
        if all(_agree(found, layout.with_both_classes(z)) for found, z in probes):
            return loss
        if all(_agree(found, z.log_softmax(dim=-1)) for found, z in probes):
            return lambda outputs, y: loss(outputs.log_softmax(dim=-1), y)
        if all(_agree(found, layout.with_both_classes(z.sigmoid())) for found, z in probes):
            z, y = probes[0][1], self.y[:COMPARED]
            if z.numel() == y.numel() and _agree(loss(z.sigmoid(), y), logistic(z, y)):
                return logistic
        raise KnobError("metrics", NOT_LINEAR)

    def _probe(self, places: Tensor, scale: float) -> tuple[Tensor, Tensor]:
        """Return the module's outputs and W x + b on a few examples, at random weights with outputs of this size."""
        network, x = self.network, self.x[:COMPARED]
        inputs = _with_ones(x, places)
        row = normal_rows(x.new_empty(1, network.layout.d), [(0, 0)], "optimum")
        size = float((inputs @ row[0, places].double().T).square().mean().sqrt())
        if size > 0:
            row *= scale / size
        with arithmetic.unrounded_products():  # TF32 rounds by more than `_agree` allows
            found = Batch(network.judging, x, self.y[:COMPARED], shared=True).logits(Params(row, network.layout))
        return found[0].double(), inputs @ row[0, places].double().T


def _agree(found: Tensor, expected: Tensor) -> bool:
    return found.shape == expected.shape and bool((found - expected).abs().max() <= 1e-4 * expected.abs().max())


def _with_ones(x: Tensor, places: Tensor) -> Tensor:
    """Return flat inputs in float64, with a last column of ones if the model has a bias."""
    import torch

    flat = x.reshape(len(x), -1)
    inputs = flat.new_empty(len(x), places.shape[1], dtype=torch.float64)
    inputs[:, : flat.shape[1]] = flat
    inputs[:, flat.shape[1] :] = 1
    return inputs


class Minimum:
    """The minimum of f. `places` (outputs, inputs) has the index of each of its weights in a row of parameters."""

    def __init__(self, f: LinearLoss, places: Tensor) -> None:
        self.f, self.places = f, places
        self.at, self.flat = minimize(f)

    @property
    def ambiguity(self) -> str:
        """Say why there are many minimizers, and what gives a single one; empty if the minimizer is unique."""
        if self.flat.dependencies.shape[1]:
            return "the inputs are linearly dependent, or nearly so; weight decay makes it unique"
        if self.flat.shifts:
            remedy = "model.outputs=1" if self.f.outputs == 2 else "weight decay on all parameters"
            return f"the softmax ignores a shift of all logits; {remedy} makes it unique"
        return ""

    def suboptimality(self, w: Tensor, error: Tensor) -> float:
        """Return f - f* at weights (outputs, inputs) that differ from the nearest minimizer by `error`."""
        suboptimality = self.f(w) - self.at.value
        # A difference of losses ends in their rounding errors, where Taylor's formula is exact to many digits.
        unresolved = UNRESOLVED * abs(self.at.value)
        if suboptimality <= unresolved:
            suboptimality = min(float((self.at.times(error) * error).sum()) / 2, unresolved)
        return suboptimality


def errors_at(minima: Sequence[Minimum], rows: Tensor) -> tuple[Tensor, list[float]]:
    """Return each float64 row's squared distance (runs,) from the nearest minimizer of its run, and f - f* there.

    The runs have one model and one loss.
    """
    import torch

    first = minima[0]
    weights = rows[:, first.places]
    offsets = weights - torch.stack([minimum.at.w for minimum in minima])
    each = [minimum.flat.removed_from(offset) for minimum, offset in zip(minima, offsets, strict=True)]
    errors = torch.stack(each)
    distances = errors.square().sum(dim=(1, 2))
    if not first.f.quadratic or first.at.block is None:
        return distances, [*map(Minimum.suboptimality, minima, weights, each)]
    products = torch.stack([minimum.at.times(error) for minimum, error in zip(minima, each, strict=True)])
    return distances, ((products * errors).sum(dim=(1, 2)) / 2).tolist()
