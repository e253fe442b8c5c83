"""Is D-SGD average-direction SAM? The metric `equivalence`, and `dsgd.probe` for any loss and any replicas."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import pairwise
from typing import TYPE_CHECKING, Any, ClassVar

from dsgd.ensemble.alignment import all_aligned
from dsgd.ensemble.kernels.float64 import keeping_float64
from dsgd.ensemble.objective import Batch, Network
from dsgd.ensemble.params import Layout, Params, stack
from dsgd.errors import InputError, bad_value, check_least
from dsgd.metrics.consensus import equal_up_to_rounding
from dsgd.metrics.explained import Explained
from dsgd.metrics.metric import Snapshot, Split, Values, check_every
from dsgd.metrics.numerics.equivalence.gradient_comparison import beside_isotropic, measure
from dsgd.metrics.numerics.equivalence.scaled_replicas import SHOT_NOISE_OCTAVES, LocalGrads, Probe
from dsgd.metrics.numerics.hessian import Grads
from dsgd.metrics.numerics.probe_loss import examples_at_once, texts_at_once
from dsgd.metrics.numerics.training_loss import norm_modes, statistics_of

if TYPE_CHECKING:
    from torch import Tensor

EXAMPLES_AT_ONCE = 2**15  # examples and parameters in one block of points; a ResNet takes one point at a time,
NUMBERS_AT_ONCE = 2**24  # because its activations need a hundred times the memory of its parameters
INPUTS_AT_ONCE = 2**20  # numbers in a piece; a Hessian product of ResNet-50 in float64 takes 0.5 GB per image

STATISTICS = ("running_mean", "running_var", "num_batches_tracked")  # of batch normalisation: buffers, no parameters

Loss = Callable[[Mapping[str, "Tensor"]], "Tensor"]


def probe(
    loss: Loss,
    stacked: Mapping[str, Tensor],
    *,
    smooth: bool = True,
    local_losses: Sequence[Loss] | None = None,
    pairs: int = 256,
    block: int = 32,
    seed: int = 0,
) -> dict[str, Any]:
    """Compare D-SGD's mean gradient with average-direction SAM's, for any loss and any replicas.

    Let w be the averaged model, Xi the replica covariance, and g and H the gradient and Hessian at w. D-SGD's gradient
    G_D is the mean of the replicas' gradients, and SAM's gradient G_A is the mean gradient over N(w, Xi). All are
    computed in float64. For a trained run, use `Result.probe`.

    Args:
        loss: A function from one replica's parameters, a dict of tensors, to a scalar tensor. It must work in float64.
        stacked: The parameters of two or more replicas, as a dict of tensors of shape (n, ...). Batch normalization's
            running statistics among them are held at their mean.
        smooth: False for a non-smooth loss, as with ReLU or max-pooling. G_A is then sampled instead of computed by a
            cubature.
        local_losses: One loss per replica, as with non-IID data. `loss` must then be their mean.
        pairs: The number of antithetic pairs of samples for a non-smooth loss.
        block: The number of gradients that are computed at once, which limits the memory.
        seed: The seed of the samples.

    Returns:
        A dict, in which unavailable values are None. `correction` is |G_A - g|, and `residual` is |G_D - G_A|. `ratio`
        is residual / correction, which is near 0 if D-SGD and SAM agree. `cosine` is that between G_D - g and G_A - g.
        `symmetrised_residual` is the residual with G_D averaged over both signs of the replicas' deviations.
        `trace_xi`, `half_trace_h_xi` and `rank` are tr(Xi), tr(H Xi)/2 and the rank of Xi. `estimator` names the method
        for G_A. `curves` repeats the comparison with the deviations multiplied by each of the `scales`, and `slopes`
        has the curves' scaling exponents. `limit_ratio` and `limit_cosine` are the values at the smallest scale above
        rounding error.

    >>> import torch
    >>> import dsgd
    >>> stacked = {"w": torch.tensor([[1.0, 0.0], [0.0, 1.0], [-1.0, -4.0]])}
    >>> found = dsgd.probe(lambda params: (params["w"] ** 3).sum(), stacked)
    >>> found["correction"] > 1, found["residual"] < 1e-12  # G_D equals G_A for a cubic loss
    (True, True)
    """
    import torch

    _check_stacked(stacked, local_losses)
    fixed = {name: leaf.double().mean(dim=0) for name, leaf in stacked.items() if name.endswith(STATISTICS)}
    p = stack({name: leaf for name, leaf in stacked.items() if name not in fixed}, torch.float64)
    layout = p.layout
    loss = partial(_in_float64, loss)
    local_losses = local_losses and [partial(_in_float64, own) for own in local_losses]
    _check_loss(loss, layout.leaves(p.matrix[0]) | fixed)
    local = None if local_losses is None else _own_gradients(local_losses, layout, fixed)
    instrument = Probe(p.matrix, lambda row: loss(layout.leaves(row) | fixed), block=block, pairs=pairs, seed=seed)
    return measure(replace(instrument, some_local_grads=local), smooth)


def _in_float64(loss: Loss, leaves: Mapping[str, Tensor]) -> Tensor:
    with keeping_float64():
        return loss(all_aligned(leaves))


def _check_stacked(stacked: Mapping[str, Tensor], local_losses: Sequence[Loss] | None) -> None:
    if not isinstance(stacked, Mapping) or not all(hasattr(leaf, "detach") for leaf in stacked.values()):
        raise InputError(
            "stacked: expected a dict of tensors, each of shape (n, ...), such as {'w': torch.randn(n, d)}"
        )
    replicas = {leaf.shape[0] if leaf.ndim else 0 for leaf in stacked.values()}
    if len(replicas) != 1 or (n := replicas.pop()) < 2:
        raise InputError("stacked: expected the leaves of the same n >= 2 replicas, each tensor of shape (n, ...)")
    if broken := [name for name, leaf in stacked.items() if not leaf.isfinite().all()]:
        raise InputError(
            f"stacked[{broken[0]!r}]: got numbers that are not finite; expected the ensemble of a run that did not "
            "diverge"
        )
    if local_losses is not None and len(local_losses) != n:
        raise InputError(f"local_losses: got {len(local_losses)} losses; expected {n}, one per replica")


def _check_loss(loss: Loss, leaves: Mapping[str, Tensor]) -> None:
    try:
        value = loss(leaves)
    except KeyError as error:
        raise InputError(
            f"loss: got a function that asks for {error}; expected one of the parameters in stacked, "
            f"{', '.join(leaves)}"
        ) from None
    except RuntimeError as error:
        message = f"loss fails on one replica's float64 parameters ({error}); convert its data with .double()"
        raise InputError(message) from None
    if not hasattr(value, "ndim"):
        given = type(value).__name__
        raise InputError(f"loss: got a {given}; expected a scalar tensor that torch can differentiate")
    if value.ndim:
        raise InputError(f"loss: got a tensor of shape {tuple(value.shape)}; expected a scalar")


def _own_gradients(losses: Sequence[Loss], layout: Layout, fixed: dict[str, Tensor]) -> LocalGrads:
    import torch
    from torch.func import grad

    def gradients(rows: Tensor, replicas: slice) -> Tensor:
        pairs = zip(losses[replicas], rows, strict=True)
        return torch.stack([grad(lambda row, own=own: own(layout.leaves(row) | fixed))(row) for own, row in pairs])

    return gradients


@dataclass(frozen=True)
class Equivalence:
    """Difference between the mean gradients of D-SGD and average-direction SAM, and its order in the deviations.

    All replicas use the same examples. Names start with `equivalence_` or `own_shards_`; `dsgd.probe` describes the
    values. There are no values while all replicas are equal up to rounding.

    - `probe_size`: the number of training examples for the loss, a fixed sample
    - `pairs`: the number of antithetic draws for a network with kinks, such as ReLU
    - `own_shards`: give every replica its own loss, on examples of its own shard, a setting that theorem 1 does not
      cover
    - `scales`: the scales at which a network with kinks is sampled; a slope uses five of them up to 1/16
    - `every`: steps between measurements (0: only at the end; None: the run's `measure_every`)
    - `isotropic`: with this many pairs of draws add `drift`, |G_D - g| at s = 1, and `isotropic_residual`, |G_D -
      G_iso|, G_iso the mean gradient under isotropic noise of Xi's trace. They show the effect of Xi's directions.
    - `trace_kinks`: also take the loss for smooth if one pass runs no operation with kinks, as `explained` does
    """

    probe_size: int = 512
    pairs: int = 256
    own_shards: bool = False
    scales: tuple[float, ...] = SHOT_NOISE_OCTAVES
    every: int | None = 0
    isotropic: int = 0
    trace_kinks: bool = False

    apart: ClassVar[tuple[str, ...]] = ("own_shards",)
    by_workers: ClassVar[bool] = True

    def __post_init__(self) -> None:
        check_every(self.every)
        if self.probe_size < 1 or self.pairs < 2:
            raise bad_value("probe_size and pairs", (self.probe_size, self.pairs), "at least 1 and at least 2")
        check_least(self, isotropic=0)
        if self.scales[:1] != (1.0,) or not all(high > low > 0 for high, low in pairwise(self.scales)):
            raise bad_value("scales", list(self.scales), "numbers above 0 that start with 1 and fall")

    def __call__(self, snapshot: Snapshot) -> Values:
        if equal_up_to_rounding(snapshot.params.matrix, snapshot.peers):
            return {}
        instrument = self.instrument(snapshot)
        smooth = Explained(self.probe_size).loss_of(snapshot)[1] if self.trace_kinks else snapshot.smooth
        found = measure(instrument, smooth)
        if self.isotropic:
            found |= beside_isotropic(instrument, self.isotropic)
        return _flat("own_shards" if self.own_shards else "equivalence", found)

    def try_out(self, snapshot: Snapshot) -> Values:
        """Take each kind of derivative once: gradients, a product with the Hessian, and the losses of several rows."""
        instrument = self.instrument(snapshot)
        if self.own_shards:
            instrument.g_d(1.0)
        instrument.grads(instrument.centre.repeat(min(2, instrument.block), 1))
        instrument.loss_gap(1.0)
        return {}

    def instrument(self, snapshot: Snapshot) -> Probe:
        """Return the snapshot's replicas and their loss on the chosen examples, in float64."""
        rows = snapshot.params.matrix
        pieces, local = self._probe_set(snapshot)
        total = sum(len(piece.y) for piece in pieces)
        parts = [_loss_on(piece, len(piece.y) / total) for piece in pieces]
        each = [(_gradients(piece), len(piece.y) / total) for piece in pieces]

        def gradients(points: Tensor) -> Tensor:
            found = each[0][0](points).mul_(each[0][1])
            for of_piece, weight in each[1:]:
                found.add_(of_piece(points), alpha=weight)
            return found

        first = pieces[0]
        points = points_at_once(Split(first.x, first.y), rows.new_empty(0, snapshot.network.size))
        examples = texts_at_once(first.network, first.y, points * first.size)
        return Probe(
            rows,
            lambda row: sum((part(row) for part in parts[1:]), parts[0](row)),
            gradients,
            block=max(1, examples // first.size),
            pairs=self.pairs,
            sampled=self.scales,
            seed=snapshot.seed,
            parts=parts,
            some_local_grads=local,
            peers=snapshot.peers,
        )

    def statistics(self, snapshot: Snapshot) -> str:
        """Say which statistics batch normalisation uses in this comparison; "" for a module without it."""
        pieces, local = self._probe_set(snapshot)
        of_batch = f"statistics of the {len(pieces[0].y)} examples of {'each replica' if local else 'the probe'}"
        said = statistics_of(norm_modes(snapshot.network.module, evaluating=True), of_batch)
        return said and f"{said}, as in an evaluation"

    def _probe_set(self, snapshot: Snapshot) -> tuple[list[Batch], LocalGrads | None]:
        """Return the examples in the pieces that pass together, and the gradients of the replicas' own losses."""
        import torch

        network, local = snapshot.differentiable, None
        if not self.own_shards or (shards := snapshot.all_shards) is None:
            split = snapshot.train.head(self.probe_size)
            count, whole = len(split.y), Batch(network, split.x.double(), split.y, shared=True)
        else:
            count = min(max(1, self.probe_size // len(shards)), *(len(shard) for shard in shards))
            chosen = torch.stack([snapshot.train.head_of(shard, count) for shard in shards])
            x, y = snapshot.train.x[chosen].double(), snapshot.train.y[chosen]
            # Where tokens weigh equally they do so within each replica: the loss is the mean of the replicas' own.
            whole, local = Batch(network, x, y).joint(), partial(_local_gradients, network, x, y)
            split = Split(whole.x, whole.y)
        # A layer without running statistics must see the batches of the replicas' own losses. Else pieces save memory.
        size = examples_at_once(network, split)
        if any(norm_modes(snapshot.network.module, evaluating=True)):
            size = count
        elif not network.model_loss:
            size = max(1, min(size, INPUTS_AT_ONCE // max(1, split.x[0].numel())))
        stride = count if network.model_loss else whole.size  # a model's own mean must not span two replicas
        starts = [(low, at + stride) for at in range(0, whole.size, stride) for low in range(at, at + stride, size)]
        return [whole.part(low, min(low + size, end)) for low, end in starts], local


def _local_gradients(network: Network, x: Tensor, y: Tensor, points: Tensor, replicas: slice) -> Tensor:
    return _gradients(Batch(network, x[replicas], y[replicas]))(points)


def _gradients(batch: Batch) -> Grads:
    return lambda rows: batch.loss_and_grad(Params(rows, batch.network.layout))[1].matrix


def gradients_on(network: Network, split: Split) -> Grads:
    """Return a function for the gradients of the mean loss on the examples of the split, in float64."""
    if (most := texts_at_once(network, split.y, len(split.y))) < len(split.y):
        network = replace(network, arithmetic=replace(network.arithmetic, micro_batch_size=most))
    return _gradients(Batch(network, split.x.double(), split.y, shared=True))


def points_at_once(split: Split, rows: Tensor) -> int:
    """Return how many points (d,) are differentiated together on the examples of the split."""
    return max(1, min(EXAMPLES_AT_ONCE // len(split.y), NUMBERS_AT_ONCE // rows.shape[1]))


def _loss_on(piece: Batch, weight: float) -> Callable[[Tensor], Tensor]:
    scale = 1 if piece.scale is None else piece.scale
    return lambda row: weight * (piece.network.losses(row, piece.x, piece.y) * scale).mean()


def _flat(prefix: str, found: Mapping[str, Any]) -> Values:
    values: Values = {}
    for name, value in found.items():
        if isinstance(value, Mapping):
            kind = {"slopes": "slope", "curves": "curve"}[name]
            values |= {f"{prefix}_{kind}_{quantity}": v for quantity, v in value.items()}
        else:
            values[f"{prefix}_{name}"] = value
    return values
