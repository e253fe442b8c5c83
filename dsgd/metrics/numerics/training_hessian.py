"""The Hessian of the loss in training mode, with the batch statistics of one replica's mini-batches."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import numpy as np

from dsgd.data.representatives import in_blocks
from dsgd.ensemble.kernels.batched_network import DETERMINISTIC
from dsgd.ensemble.kernels.derivatives import Computed, differentiable
from dsgd.ensemble.kernels.plain import Plain
from dsgd.ensemble.rng import generator
from dsgd.metrics.metric import Snapshot, Split
from dsgd.metrics.numerics.hessian import Hessian
from dsgd.metrics.numerics.probe_loss import ProbeLoss, examples_at_once
from dsgd.metrics.numerics.training_loss import norm_modes

if TYPE_CHECKING:
    from torch import Tensor

LEAST_SHARDS = 16  # that give a mini-batch each, even if these have more examples than were asked for


def training_hessian(snapshot: Snapshot, evaluated: ProbeLoss) -> Hessian | None:
    """Return the Hessian in training mode at the model of `evaluated`; None if the modes have the same loss.

    The loss is the mean over mini-batches of the run's size, with fixed dropout masks. They divide the examples of
    `evaluated`. On shards each comes from one shard, since the batch statistics of non-IID data differ by replica.
    """
    import torch

    network, point, count = snapshot.network, evaluated.point, len(evaluated.split.y)
    differs = any(norm_modes(network.module)) or (network.verdict.habits.random if network.verdict else network.random)
    if network.way in DETERMINISTIC or not (differs or network.verdict):
        return None
    buffers = {} if snapshot.statistics is None else network.statistics_layout.leaves(snapshot.statistics.mean(dim=0))
    network = replace(snapshot.for_float64(network), constants=buffers, during=None)
    plain, size = Plain(network), min(network.pass_size or count, count)

    def batches_of(split: Split, weight: float) -> list[tuple[Tensor, Tensor, Tensor]]:
        """Return the inputs, labels and example weights of each mini-batch. A smaller last one is left out."""
        kept = len(split.y) // size * size or len(split.y)
        x, y = split.x[:kept].double(), split.y[:kept]
        tokens = network.weights_of(y)
        weights = (x.new_ones(kept) if tokens is None else tokens) * (weight / kept)
        return [*zip(network.inputs(x, y).split(size), y.split(size), weights.split(size), strict=True)]

    @contextmanager
    def graph(batches: Sequence[tuple[Tensor, Tensor, Tensor]], row: Tensor, _: Tensor) -> Iterator[Computed]:
        with plain.graph(row, *(x for x, _, _ in batches)) as (leaves, outputs):
            pairs = zip(outputs, batches, strict=True)
            losses = [(network.criterion_of(output, y) * weights).sum() for output, (_, y, weights) in pairs]
            yield leaves, (torch.stack(losses).sum(),)

    if not differs:
        # A user's module may read `self.training`, or normalise by the batch in its own code. Two mini-batches tell.
        few = min(2, count // size) * size
        first = Split(evaluated.split.x[:few], evaluated.split.y[:few])
        with torch.no_grad(), graph(batches_of(first, 1), point, point) as (_, (loss,)):
            in_training = float(loss)
        in_evaluation = float(replace(evaluated, split=first).losses(point[None]))
        if np.isclose(in_training, in_evaluation, rtol=1e-6, atol=0):
            return None

    splits, train = [evaluated.split], snapshot.train
    if snapshot.shards is not None:
        taken = min(len(snapshot.shards), max(LEAST_SHARDS, count // size))
        shards = (snapshot.shards[j * len(snapshot.shards) // taken] for j in range(taken))
        # A shard may be sorted by class, and its mini-batches are not.
        shuffled = (shard[generator(snapshot.seed, "edge", "batches").permutation(len(shard))] for shard in shards)
        chosen = (shard[: max(size, count // taken)] for shard in shuffled)
        splits = [Split(train.x[own], train.y[own]) for own in chosen]
    elif in_blocks(evaluated.split.y.cpu().numpy()):
        splits = [evaluated.split.some(generator(snapshot.seed, "edge", "batches").permutation(count))]
    batches = [batch for split in splits for batch in batches_of(split, 1 / len(splits))]
    together = max(1, examples_at_once(network, evaluated.split) // size)
    if together > 1 and network.verdict and (network.verdict.habits.written or network.verdict.habits.rewrites):
        try:
            Hessian([partial(differentiable, partial(graph, batches[:2]), x=point[:0])], point).gradients(point[None])
        except RuntimeError:  # the second forward pass has overwritten what the first one's backward pass needs
            together = 1
    groups = (partial(graph, batches[start : start + together]) for start in range(0, len(batches), together))
    return Hessian([partial(differentiable, group, x=point[:0]) for group in groups], point)
