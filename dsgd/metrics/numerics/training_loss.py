"""The loss as training sees it, with batch statistics and dropout, as one fixed function of the parameters."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import batched
from typing import TYPE_CHECKING

from dsgd.ensemble.kernels.arithmetic import tensor_float
from dsgd.ensemble.kernels.batch_norm import batch_norm_class
from dsgd.ensemble.kernels.batched_network import DETERMINISTIC
from dsgd.ensemble.kernels.draws import Pass
from dsgd.ensemble.objective import Batch, Network
from dsgd.ensemble.params import Params
from dsgd.metrics.metric import Snapshot, Split
from dsgd.metrics.numerics.batch_statistics import with_accurate_statistics
from dsgd.metrics.numerics.kinks import noting_kinks
from dsgd.metrics.numerics.probe_loss import examples_at_once, texts_at_once
from dsgd.metrics.peers import collective_property

if TYPE_CHECKING:
    import torch
    from torch import Tensor, nn

EXAMPLES_AT_ONCE = 2**15  # examples and parameters in one block of points; a ResNet takes one point at a time
NUMBERS_AT_ONCE = 2**22
FEW_POINTS = 4  # more fill a pass on one set, and gain by sharing its inputs
INPUTS_AT_ONCE = 2**21  # numbers, where each row has a copy of its set
TRACED = 16  # examples in the pass that looks for kinks

Tick = Callable[[float], None]  # is told of work that is done, in gradients


def silent(gradients: float) -> None:
    """Ignore the progress."""


@dataclass(frozen=True)
class TrainingLoss:
    """The mean of the losses on some sets of examples, in the module's training mode.

    Batch normalisation takes the statistics of the examples that pass together, and never mixes two sets. Dropout draws
    the same masks at every point. Other buffers are the replicas' mean. No pass changes the module.

    Args:
        snapshot: The run's state.
        sets: The examples; every set has the same weight.
        dtype: The type of the arithmetic.
        first: The number of the first set, which keys its masks.
        tick: Is told of every gradient.
    """

    snapshot: Snapshot
    sets: Sequence[Split]
    dtype: torch.dtype
    first: int = 0
    tick: Tick = silent

    def on(self, sets: Sequence[Split], first: int, share: float = 1.0) -> TrainingLoss:
        """Return the loss on other sets, numbered from `first`, whose gradients count as `share` of one."""
        other = replace(self, sets=sets, first=first, tick=lambda count: self.tick(count * share))
        vars(other)["network"] = self.network  # with its copies of the module
        return other

    @collective_property
    def network(self) -> Network:
        """Return the network of training. Its copies of the module are its own, and are freed with it."""
        if self.dtype.itemsize < 8:
            return with_accurate_statistics(self.snapshot.network, self.snapshot.params.matrix).detached()
        return self.snapshot.for_float64(self.snapshot.network).detached()

    @property
    def block(self) -> int:
        """Return the number of points that are differentiated together."""
        examples = min(examples_at_once(self.network, self.sets[0]), max(len(one.y) for one in self.sets))
        labels = examples * self.network.cost_of(self.sets[0].y)
        most = min(EXAMPLES_AT_ONCE // labels, NUMBERS_AT_ONCE // self.network.size)
        return max(1, texts_at_once(self.network, self.sets[0].y, most * examples) // examples)

    def at(self, points: Tensor, factor: float = 1.0) -> tuple[Tensor, Tensor]:
        """Return the losses (k,) and gradients (k, d) of `factor` times the loss at points (k, d), in float64."""
        import torch

        p, k = Params(points.to(self.dtype), self.network.layout), len(points)
        losses, gradients = (points.new_zeros(shape, dtype=torch.float64) for shape in (k, points.shape))
        with tensor_float(allowed=False, cuda=points.device.type == "cuda"):
            for passes in batched(self._passes(), self._sets_at_once(k), strict=False):
                (part, weight), rows = passes[0], p
                if len(passes) > 1:  # a row for each set and point
                    x = torch.cat([one.x.expand(k, *one.x.shape) for one, _ in passes])
                    y = torch.cat([one.y.expand(k, *one.y.shape) for one, _ in passes])
                    part, rows = replace(part, x=x, y=y, shared=False), p.like(p.matrix.repeat(len(passes), 1))
                scale = part.scale
                if factor != 1:
                    scale = factor * (losses.new_ones(part.size) if scale is None else scale)
                loss, gradient = replace(part, x=part.x.to(self.dtype), scale=scale).loss_and_grad(rows)
                for start in range(0, len(loss), k):
                    losses.add_(loss[start : start + k], alpha=weight)
                    gradients.add_(gradient.matrix[start : start + k], alpha=weight)
                del gradient  # it makes room for that of the next pass
                self.tick(len(loss) * weight)
        return losses, gradients

    def _sets_at_once(self, points: int) -> int:
        """Return the number of sets that share a fused pass at so many points. Small passes cost mostly dispatching."""
        network, first = self.network, self.sets[0]
        has_own_factors = network.random or network.by_token  # masks and weights of tokens belong to one set
        is_one_pass_each = {len(one.y) for one in self.sets} == {min(len(first.y), examples_at_once(network, first))}
        if points > FEW_POINTS or network.way != "vmapped" or has_own_factors or not is_one_pass_each:
            return 1
        rows = min(self.block, INPUTS_AT_ONCE // (len(first.y) * network.input_size(first.x)))
        return max(1, rows // points)

    def kinks(self) -> list[str]:
        """Return the operations with kinks that module and loss run at the first replica."""
        import torch

        part, _ = next(self._passes())
        network = part.network
        x, y = part.x[:TRACED].to(self.dtype), part.y[:TRACED]
        row = self.snapshot.peers.first(self.snapshot.params.matrix).to(self.dtype)
        with noting_kinks() as found, torch.enable_grad():
            if network.way in DETERMINISTIC:  # their kernels hide the operations, or have closed forms
                network.losses(row[0].detach().requires_grad_(), x, y)
            else:
                network.kernels.loss_and_grad(Params(row, network.layout), network.inputs(x, y), y, True, None)
        return found

    def statistics(self) -> str:
        """Say which batch statistics and which dropout the gradients use; "" for a module with neither."""
        sizes = [len(part.y) for part, _ in self._passes()]
        together = f"{min(sizes)} to {max(sizes)}" if min(sizes) < max(sizes) else f"{sizes[0]}"
        said = statistics_of(norm_modes(self.network.module), f"batch statistics of {together} examples at a time")
        verdict = self.network.verdict
        draws = verdict.habits.random if verdict else self.network.random
        return "; ".join([*([said] if said else []), *(["one fixed dropout mask an example"] if draws else [])])

    def _passes(self) -> Iterator[tuple[Batch, float]]:
        """Yield the examples with their masks, and their weight, for each pass through the module."""
        # Every worker must differentiate the same function: the first replica's masks, and the mean of all buffers.
        snapshot = self.snapshot
        rows = ((snapshot.seed, (*snapshot.peers.counted, *snapshot.replicas, 0)[0]),)
        buffers = None if snapshot.mean_statistics is None else snapshot.mean_statistics.to(self.dtype)
        for number, examples in enumerate(self.sets, self.first):
            # Parts of equal size, since a small last one would have other batch statistics, or none
            count = math.ceil(len(examples.y) / examples_at_once(self.network, examples))
            count = max(1, min(count, len(examples.y) // 2)) if self.network.statistics_layout.d else count
            weights = self.network.weights_of(examples.y)
            scales = [None] * count if weights is None else weights.tensor_split(count)
            parts = zip(examples.x.tensor_split(count), examples.y.tensor_split(count), scales, strict=True)
            for part, (x, y, scale) in enumerate(parts):
                during = Pass(rows, number, x, buffers, whole=False, part=part)
                batch = Batch(self.network.within(during), x, y, shared=True, scale=scale)
                yield batch, len(y) / len(examples.y) / len(self.sets)


def norm_modes(module: nn.Module, evaluating: bool = False) -> list[bool]:
    """Return for each layer of batch normalisation whether it takes the batch's statistics, not the running ones."""
    from torch.nn.modules.batchnorm import _BatchNorm

    layers = (layer for layer in module.modules() if isinstance(layer, _BatchNorm | batch_norm_class()))
    return [(layer.training and not evaluating) or layer.running_mean is None for layer in layers]


def statistics_of(modes: Sequence[bool], of_batch: str) -> str:
    """Say which statistics layers with these `norm_modes` use; `of_batch` words those of the batch."""
    if all(modes):
        return of_batch if modes else ""
    running = "the replicas' mean running statistics"
    return f"{of_batch}, but {running} in {modes.count(False)} of {len(modes)} layers" if any(modes) else running
