"""The Hessian of the loss in training mode, with the batch statistics of one replica's mini-batches."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import numpy as np

from dsgd.data_arrays.representatives import in_blocks, seeded_sample
from dsgd.ensemble.gpu_errors import is_fatal
from dsgd.ensemble.kernels.batched_network import DETERMINISTIC
from dsgd.ensemble.kernels.derivatives import Computed, differentiable
from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.kernels.plain import Plain
from dsgd.ensemble.rng import generator
from dsgd.metrics.metric import Snapshot, Split
from dsgd.metrics.numerics.hessian import Hessian, failing_together, gradient_at
from dsgd.metrics.numerics.normalized_layers import Operation, intercepting
from dsgd.metrics.numerics.probe_loss import LEAST_EXAMPLES, ProbeLoss, examples_in_graphs, hessian_of
from dsgd.metrics.numerics.training_loss import norm_modes
from dsgd.metrics.numerics.unshuffled import UnshuffledSplit

if TYPE_CHECKING:
    from torch import Tensor

LEAST_SHARDS = 16  # that give a mini-batch each, even if these have more examples than were asked for
LEAST_PARTS = 8  # of joined mini-batches that fit in memory together, so that most keep their graphs
LEAST_JOINED = 4  # mini-batches in such a part; larger ones gain nothing
SAME_JOINED = {4: 1e-4, 8: 1e-11}  # relative, of a gradient, by the bytes of a number

Numbered = Sequence[tuple[int, tuple["Tensor", "Tensor", "Tensor"]]]  # the inputs, labels and weights of mini-batches


def training_hessian(snapshot: Snapshot, evaluated: ProbeLoss) -> Hessian | None:
    """Return the Hessian in training mode at the model of `evaluated`; None if the modes have the same loss.

    The loss is the mean over mini-batches of the run's size, with fixed dropout masks. They divide the examples of
    `evaluated`. On shards each comes from one shard, since the batch statistics of non-IID data differ by replica.
    Workers divide the mini-batches, whose numbers seed the masks.
    """
    import torch

    network, point, count = snapshot.network, evaluated.point, len(evaluated.split.y)
    differs = any(norm_modes(network.module)) or (network.verdict.habits.random if network.verdict else network.random)
    if network.way in DETERMINISTIC or not (differs or network.verdict):
        return None
    statistics, peers = snapshot.mean_statistics, snapshot.peers
    buffers = {} if statistics is None else network.statistics_layout.leaves(statistics[0])
    network = replace(snapshot.for_float64(network) if point.itemsize == 8 else network, constants=buffers, during=None)
    # A module that its check found to work as a function keeps its graph between products. Any other runs anew.
    if network.way == "plain" or evaluated.network.way == "plain":
        network = replace(network, way="plain")
    else:
        network = network.exact if point.itemsize == 8 else network.deriving()
    size = min(network.pass_size or count, count)

    def batches_of(split: Split, weight: float) -> list[tuple[Tensor, Tensor, Tensor]]:
        """Return the inputs, labels and example weights of each mini-batch. A smaller last one is left out."""
        kept = len(split.y) // size * size or len(split.y)
        x, y = split.x[:kept].to(point.dtype), split.y[:kept]
        tokens = network.weights_of(y)
        weights = (x.new_ones(kept) if tokens is None else tokens) * (weight / kept)
        return [*zip(network.inputs(x, y).split(size), y.split(size), weights.split(size), strict=True)]

    @contextmanager
    def graph(seed: int, y: Tensor, weights: Tensor, row: Tensor, x: Tensor) -> Iterator[Computed]:
        with Plain(network).graph(row, x, seed) as (leaves, (outputs,)):
            yield leaves, ((network.criterion_of(outputs, y) * weights).sum(),)

    def loss(batches: Numbered, row: Tensor) -> Tensor:
        total = row.new_zeros(())
        for seed, (x, y, weights) in batches:
            if network.way == "plain":
                total = total + differentiable(partial(graph, seed, y, weights), row, x)
                continue
            fresh = replace(network, constants={name: one.clone() for name, one in buffers.items()})  # a pass writes
            with drawing(seed, row.device):
                total = total + (network.criterion_of(fresh.logits(row, x), y) * weights).sum()
        return total

    def joint_loss(batches: Numbered, row: Tensor) -> Tensor:
        """Return `loss` from one pass, since a pass of a small mini-batch costs mostly dispatching."""
        x, y, weights = (torch.stack(each, dim=1).flatten(0, 1) for each in zip(*dict(batches).values(), strict=True))
        fresh = replace(network, constants={name: one.clone() for name, one in buffers.items()})
        with intercepting(network.module, partial(_by_own_statistics, len(batches))):
            outputs = fresh.logits(row, x)
        return (network.criterion_of(outputs, y) * weights).sum()

    def can_join(batches: Numbered) -> bool:
        """True if only batch norm lets examples affect each other. Two mini-batches tell."""
        is_alike = len(batches) > 1 and all(len(y) == size > 1 for _, (_, y, _) in batches)
        if not is_alike or network.way == "plain" or network.random or network.model_loss:
            return False
        try:
            plain, joint = (gradient_at(partial(form, batches[:2]), point) for form in (loss, joint_loss))
        except Exception as error:  # a user's module may insist on its batch size
            if is_fatal(error):
                raise
            return False
        return bool((joint - plain).norm() <= SAME_JOINED[point.itemsize] * plain.norm())

    if not differs:
        # A user's module may read `self.training`, or normalise by the batch in its own code. Two mini-batches tell.
        few = min(2, count // size) * size
        first = Split(evaluated.split.x[:few], evaluated.split.y[:few])
        with failing_together(peers, point), torch.no_grad():
            in_training = float(loss([*enumerate(batches_of(first, 1))], point))
            in_evaluation = float(replace(evaluated, split=first).losses(point[None]))
        if peers.agreed(point.new_full((1,), bool(np.isclose(in_training, in_evaluation, rtol=1e-6, atol=0)))):
            return None

    splits, train, all_shards = [evaluated.split], snapshot.train, snapshot.all_shards
    if all_shards is not None:
        taken = min(len(all_shards), max(LEAST_SHARDS, count // size))
        owners = np.arange(taken) * len(all_shards) // taken
        if isinstance(train, UnshuffledSplit):
            owners = seeded_sample(len(all_shards), taken)
        shards = (all_shards[j] for j in owners)
        # A shard may be sorted by class, and its mini-batches are not.
        shuffled = (shard[generator(snapshot.seed, "edge", "batches").permutation(len(shard))] for shard in shards)
        chosen = (shard[: max(size, count // taken)] for shard in shuffled)
        splits = [Split(train.x[own], train.y[own]) for own in chosen]
    elif isinstance(train, UnshuffledSplit) or in_blocks(evaluated.split.y.cpu().numpy()):
        splits = [evaluated.split.some(generator(snapshot.seed, "edge", "batches").permutation(count))]
    batches = [batch for split in splits for batch in batches_of(split, 1 / len(splits))]
    own = [(number, batches[number]) for number in peers.share(range(len(batches)))]
    in_graphs = examples_in_graphs(network, evaluated.split)
    part_loss, examples = loss, min(LEAST_EXAMPLES, in_graphs)
    if LEAST_JOINED * size <= in_graphs // LEAST_PARTS and can_join(own):
        part_loss, examples = joint_loss, in_graphs // LEAST_PARTS
    together = max(1, examples // size)
    parts = [partial(part_loss, own[start : start + together]) for start in range(0, len(own), together)]
    return hessian_of(evaluated, network, parts, together * size, partial(loss, own[:1]))


def _by_own_statistics(count: int, operation: Operation) -> Any:
    """Run an operation on the alternating examples of `count` mini-batches. Batch norm takes these as more channels."""
    from torch.nn.functional import batch_norm

    if operation.function is not batch_norm or not operation.kwargs["training"]:
        return operation.run()
    x, options = operation.args[0], operation.kwargs
    affine = {name: options[name].repeat(count) for name in ("weight", "bias") if options[name] is not None}
    side_by_side = x.reshape(-1, count * x.shape[1], *x.shape[2:])
    return batch_norm(side_by_side, None, None, **options | affine).view(x.shape)
