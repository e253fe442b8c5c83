"""Decide if replicas whose shards are smaller than the batch share one pass, padded with examples of weight zero.

Otherwise a step takes one pass for each size of mini-batches. Padding is chosen only where it changes nothing but
rounding, and costs less than those passes. The rule reads all replicas' sizes, so every worker decides alike.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from functools import cached_property
from itertools import product
from typing import TYPE_CHECKING

import numpy as np

from dsgd import gradients
from dsgd.data import DataSet, Sampler
from dsgd.data.augmentation import Crop, Cutout, Flip
from dsgd.ensemble.gpu_errors import is_fatal
from dsgd.ensemble.kernels.check import agree
from dsgd.ensemble.kernels.criteria import AdaptedLoss
from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.kernels.linear_layers import EXAMPLES_AT_ONCE
from dsgd.ensemble.kernels.module_copies import cpu_copy, embeds_tokens
from dsgd.ensemble.kernels.vmap import survey_of
from dsgd.ensemble.kernels.worker import Worker
from dsgd.ensemble.modules.real import refusing_gpu
from dsgd.ensemble.objective import Network
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.ensemble.rng import normal_rows
from dsgd.learning_task.batch_loss import BatchLoss
from dsgd.learning_task.losses import BinaryCrossEntropy, CrossEntropy, LabelSmoothing, OfTask, TorchLoss
from dsgd.settings.twins import Antithetic, OwnSpread, PlainTwin, Rotated
from dsgd.stepping import modifiers
from dsgd.training.run import Run
from dsgd.training.setup.initialization import start_row

if TYPE_CHECKING:
    from torch import Tensor

    from dsgd.ensemble.kernels.fusion.survey import Survey

BY_EXAMPLE = ("stacked", "captured", "two_layer")  # ways for modules whose output reads no other example

# These lists name exact types. A trait would pass to a user's subclass, which may read the examples.
# The methods and twins ask only for the mean loss and its gradient; `spectral_sam` reads its mini-batches itself.
METHODS = (
    gradients.Plain,
    gradients.Sam,
    gradients.Usam,
    gradients.UnifiedSam,
    gradients.Asam,
    gradients.FisherSam,
    gradients.Gsam,
    gradients.LookSam,
    gradients.Vasso,
    gradients.Ssam,
    gradients.Csam,
    gradients.RandomDirection,
    gradients.AverageDirection,
)
TWINS = (PlainTwin, Rotated, Antithetic, OwnSpread, gradients.SpectralSam)
SOURCES = (gradients.Replicas, gradients.Replay, gradients.Isotropic)
LOSSES = (OfTask, CrossEntropy, BinaryCrossEntropy, LabelSmoothing, TorchLoss)
AUGMENTATIONS = (Crop, Flip, Cutout)  # they draw for one example after another, so padding takes the last draws

# Costs in units of one weight's work on one example
COST_OF_ACTIVATION = 64
COST_OF_OPERATION = 2**20  # to dispatch it in one more pass
COST_OF_VMAPPED_OPERATION = 2**21
COST_OF_REGROUPING = 32  # to copy a replica's parameter into its group, and the gradient back
COPIES_BY_GROUPS = 3  # of all parameters, at least, which padding saves
MOST_ADDED_NUMBERS = 2**21  # in inputs and activations, beyond those copies

SURVEYED = 2  # examples
TOLERANCE = 1e-10  # in float64


class PaddingRule:
    """The rule for a run and its training `network`. It also serves runs that differ from this one in seed or graph."""

    def __init__(self, run: Run, data: DataSet, network: Network) -> None:
        self.run, self.data, self.network = run, data, network
        self._trials: dict[tuple[int, int], bool] = {}  # by a mini-batch's size without and with padding

    def pads(self, sampler: Sampler) -> bool:
        """Return True if the sampler's mini-batches differ in size, and should be padded to the batch size."""
        if not is_uneven(sampler):
            return False
        suitable = _suits_settings(self.run, self.data) and _suits_network(self.network)
        if not (suitable and self._has_loss_per_example()):
            return False
        if not self._pays(sampler):
            return False
        if self.network.way in BY_EXAMPLE:
            return True
        width = sampler.batch_size
        sizes = {1, *map(sampler.size_of, range(sampler.n))} - {width}
        if untried := [size for size in sizes if (size, width) not in self._trials]:
            self._trials |= dict.fromkeys(product(untried, [width]), self._ignores_padding(untried, width))
        return all(self._trials[size, width] for size in sizes)

    def _has_loss_per_example(self) -> bool:
        """Return True for a loss of dsgd or torch, and for a user's that vmap calls on one example at a time."""
        loss = self.network.criterion
        if isinstance(loss, AdaptedLoss):
            loss = loss.loss
        if isinstance(loss, BatchLoss):
            return loss.vectorized
        return type(self.run.loss) in LOSSES

    def _pays(self, sampler: Sampler) -> bool:
        """Return True if one padded pass takes less time than a pass for each size, and hardly more memory."""
        network, n, width = self.network, sampler.n, sampler.batch_size
        groups = Counter(map(sampler.size_of, range(n)))
        padding = n * width - sum(groups.elements())
        activations = self._survey.activations / SURVEYED
        weights = sum(leaf.numel() for leaf in network.module.parameters())

        added_work = padding * (weights + COST_OF_ACTIVATION * activations)
        dispatch = COST_OF_OPERATION if network.way in BY_EXAMPLE else COST_OF_VMAPPED_OPERATION
        saved_work = (len(groups) - 1) * self._survey.operations * dispatch
        saved_work += n * network.layout.d * COST_OF_REGROUPING

        block = network.fusion.block or max(1, EXAMPLES_AT_ONCE // width)
        largest_pass = max(min(rows, block) * size for size, rows in groups.items())
        added_numbers = (min(n, block) * width - largest_pass) * activations
        added_numbers += padding * math.prod(self.data.train.shape)
        saved_numbers = COPIES_BY_GROUPS * n * network.layout.d
        return added_work <= saved_work and added_numbers <= saved_numbers + MOST_ADDED_NUMBERS

    @cached_property
    def _survey(self) -> Survey:
        import torch

        row = start_row(self.network, getattr(torch, self.run.dtype))[0][0]
        return survey_of(self.network.detached(), row, self._examples(SURVEYED, row)[0])

    def _examples(self, count: int, like: Tensor) -> tuple[Tensor, Tensor]:
        """Return inputs and labels from all over the training set, which may be sorted."""
        import torch

        train = self.data.train
        chosen = np.linspace(0, len(train) - 1, count).astype(np.int64)
        return torch.from_numpy(train.x[chosen]).to(like), torch.from_numpy(train.y[chosen]).to(like.device)

    def _ignores_padding(self, sizes: Sequence[int], width: int) -> bool:
        """Try a CPU copy in float64, where even a weak interaction of its examples stands out from rounding."""
        import torch

        row = start_row(self.network, torch.float64)[0].cpu()
        row.add_(normal_rows(torch.empty_like(row), ((0, 0),), "padding", 0), alpha=0.01)  # no layer is 0
        try:
            with drawing(0, row.device), filtered_warnings("ignore"):
                x, y = self._examples(width, row)
                network = replace(self.network, module=cpu_copy(self.network.module), widens=True)
                return _keeps_examples_apart(network, row[0], x, y, sizes)
        except Exception as error:  # such as that of batch normalization on one example, or of a need for the GPU
            if is_fatal(error):
                raise
            return False


def is_uneven(sampler: Sampler) -> bool:
    """Return True if a shard is smaller than the batch."""
    return sampler.smallest < sampler.batch_size


def _suits_settings(run: Run, data: DataSet) -> bool:
    """Return True if no sampling, augmentation, gradient method or twin of the run can tell padding from examples."""
    if run.micro_batch_size or not data.train.in_memory:
        return False
    if modifiers.batches(run, data.classes, None) or any(type(one) not in AUGMENTATIONS for one in run.augment):
        return False
    if any(modifier.sampler or modifier.gradient for modifier in modifiers.active(run)):
        return False
    methods = [run.gradient, *(twin for twin in run.twins if type(twin) not in TWINS)]
    return all(map(reads_only_mean, methods))


def reads_only_mean(method: object) -> bool:
    """True for a gradient method that asks only for the mean loss and its gradient."""
    if type(method) is gradients.WeightDiversity:
        return type(method.source) in SOURCES
    return type(method) in METHODS


def _suits_network(network: Network) -> bool:
    """Return True if replicas share passes, and the module has no masks, statistics or loss of a whole batch."""
    if network.random or network.statistics_layout.d or network.model_loss:
        return False
    return network.way in (*BY_EXAMPLE, "vmapped")


def _keeps_examples_apart(network: Network, row: Tensor, x: Tensor, y: Tensor, sizes: Sequence[int]) -> bool:
    """Return True if so many examples have the same loss and gradient alone, and before others of weight zero."""
    import torch

    worker = Worker(network, row)
    worker.take(row)

    def loss_and_gradients(size: int, width: int) -> dict[str, Tensor]:
        with torch.enable_grad():
            loss = network.criterion_of(worker.outputs(x[:width]), y[:width])[:size].mean()
        grads = torch.autograd.grad(loss, worker.parameters, materialize_grads=True)
        return {"": loss, **dict(zip(network.layout.names, grads, strict=True))}

    for size in sizes:
        if not agree(loss_and_gradients(size, len(x)), loss_and_gradients(size, size), TOLERANCE):
            return False

    if network.call.tokens or network.call.arguments or embeds_tokens(network.module):
        return True
    # NaN also crosses what hides an interaction at these weights, such as a clipped norm of the batch.
    x[1:] = math.nan
    with torch.no_grad(), refusing_gpu():
        return not worker.outputs(x)[0].isnan().any()
