"""The loss of a model whose weights before each normalization have rows of length 1.

Their scale changes the Hessian but no prediction (Dinh et al. 2017, arXiv 1703.04933). With the rows' lengths in a
diagonal matrix D, the rescaled model has the parameters u = w / D and the loss L(D u), so its Hessian is D H D. This
is exact, since it rescales each normalization's eps too, which torch's layers cannot do by channel.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import replace
from itertools import count
from typing import TYPE_CHECKING, Any

import numpy as np

from dsgd.ensemble.kernels.arithmetic import tensor_float
from dsgd.ensemble.kernels.batch_norm import running_statistics
from dsgd.ensemble.kernels.derivatives import twice_differentiable
from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.kernels.plain import Plain
from dsgd.ensemble.rng import generator
from dsgd.metrics.metric import Snapshot
from dsgd.metrics.numerics.hessian import failing_together
from dsgd.metrics.numerics.normalized_layers import NORMS, DataFlow, NormalizedLayer, Operation, intercepting
from dsgd.metrics.numerics.probe_loss import FEW, ProbeLoss, examples_in_graphs

if TYPE_CHECKING:
    from torch import Tensor

STATISTICS_EXAMPLES = 2048  # at most, for the running statistics
SAME_OUTPUTS = 1e-4  # relative; above the rounding of a deep network in float32


def find_scale(snapshot: Snapshot, loss: ProbeLoss) -> tuple[str, dict[int, NormalizedLayer], str | None]:
    """Return the value of `edge_scale`, the layers to rescale, and the first reason why another one cannot be."""
    flow = DataFlow()
    with failing_together(loss.peers, loss.point):
        _, names = _pass(loss, loss.point, flow)
    if not flow.norms and not flow.other_norms:
        return "plain", {}, None

    module = snapshot.network.module
    moving = {name.rpartition(".")[0] for name in running_statistics(module, moving=True)}
    frozen = {name.rpartition(".")[0] for name in running_statistics(module)} - moving
    if moving and frozen:  # `Network.statistics` would let the frozen layers normalize by the batch too
        return "trained", {}, f"layer {min(frozen)} has frozen running statistics, unlike layer {min(moving)}"

    layers, reasons = flow.normalized_layers(names, moving)
    if not reasons:
        return "fixed", layers, None
    return "partly fixed" if layers else "trained", layers, reasons[0]


def with_recomputed_statistics(snapshot: Snapshot, loss: ProbeLoss) -> ProbeLoss:
    """Return the loss with the running statistics of a fixed sample of training examples.

    They are means over batches, as in `torch.optim.swa_utils.update_bn`. The workers divide the batches.
    """
    import torch

    network, like, peers = snapshot.network, snapshot.params.matrix, snapshot.peers
    if snapshot.statistics is None or not running_statistics(network.module, moving=True):
        return loss
    chosen = generator(snapshot.seed, "edge", "statistics").permutation(len(snapshot.train.y))[:STATISTICS_EXAMPLES]
    size = max(FEW, examples_in_graphs(network, loss.split))
    batches = np.array_split(chosen, math.ceil(len(chosen) / size))

    numbers = network.statistics_layout.d
    params = snapshot.params.like(loss.point[None].to(like))
    before = loss.statistics[None, :numbers].to(like)
    total = like.new_zeros(numbers, dtype=torch.float64)
    with failing_together(peers, like):
        for number in peers.share(range(len(batches))):
            x = network.inputs(snapshot.train.x[batches[number]], snapshot.train.y[batches[number]])
            total += network.statistics(params, x, shared=True, before=before)[0]

    statistics = loss.statistics.clone()
    statistics[:numbers] = peers.total(total) / len(batches)
    return replace(loss, statistics=statistics)


def row_lengths(loss: ProbeLoss, layers: Mapping[int, NormalizedLayer]) -> Tensor:
    """Return the diagonal (d,) of D: the root-mean-square row length of each parameter's group, or 1 if it has none.

    Raises:
        ValueError: Dividing the parameters by these lengths changes the model's outputs.
    """
    lengths = loss.point.new_ones(len(loss.point))
    of_groups = {}
    for number, layer in layers.items():
        rows = loss.own.leaf(loss.point, layer.weight).movedim(layer.axis, 0).flatten(1)
        squares = rows.square().sum(dim=1).view(layer.groups, -1)
        of_groups[number] = squares.mean(dim=1, keepdim=True).sqrt()
        of_channels = of_groups[number].expand_as(squares).flatten()
        loss.own.leaf(lengths, layer.weight).movedim(layer.axis, -1).copy_(of_channels)
        if layer.bias:
            loss.own.leaf(lengths, layer.bias).copy_(of_channels)

    with failing_together(loss.peers, loss.point):
        if layers and _changes_outputs(loss, lengths, of_groups):
            first = layers[min(layers)].weight
            raise ValueError(f"the outputs depend on the scale of {first} or of a later layer")
    return lengths


def _changes_outputs(loss: ProbeLoss, lengths: Tensor, of_groups: Mapping[int, Tensor]) -> bool:
    """True if the rescaled model has other outputs. `of_groups` are the lengths (groups, 1) by normalization."""
    numbers = count()

    def run_rescaled(operation: Operation) -> Any:
        scale = of_groups.get(next(numbers)) if operation.name in NORMS else None
        if scale is None:
            return operation.run()
        # This equals dividing the group's running mean by the scale, and its running variance and eps by the square.
        x, *rest = operation.args
        grouped = x.reshape(len(x), len(scale), -1) * scale.where(scale > 0, 1).to(x)
        return operation.function(grouped.reshape(x.shape), *rest, **operation.kwargs)

    trained = _pass(loss, loss.point, Operation.run)[0]
    rescaled = _pass(loss, loss.point / lengths.where(lengths > 0, 1), run_rescaled)[0]
    # A diverged model passes, so that it costs the other models nothing.
    return bool((rescaled - trained).norm() > SAME_OUTPUTS * trained.norm())


def _pass(loss: ProbeLoss, point: Tensor, run: Callable[[Operation], Any]) -> tuple[Tensor, dict[Tensor, str]]:
    """Pass a few examples through the model at `point`; return the outputs and each trained parameter's name."""
    import torch

    network, plain = loss.network, Plain(loss.network)
    few = min(FEW, examples_in_graphs(network, loss.split))
    x = network.inputs(loss.split.x[:few], loss.split.y[:few])
    with plain.real.lent(), drawing(0, point.device), twice_differentiable(plain.real.module):
        plain.enter(torch.cat([point, loss.statistics]))
        with torch.enable_grad(), tensor_float(allowed=False, cuda=point.is_cuda), intercepting(plain.real.module, run):
            outputs = plain.outputs(x)
        return outputs.detach().clone(), {leaf: name for name, leaf in plain.real.leaves.items()}
