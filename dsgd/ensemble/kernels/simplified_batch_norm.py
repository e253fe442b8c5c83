"""Simplified batch normalisation over the whole data set: W2 [gamma a_j(x) / sqrt(mean_i a_j(x_i)^2)].

Here a = relu(W1 x + b). Source: Wen, Li & Ma 2023, arXiv 2307.11007, section 2. The mean of squares is over all
training inputs x_i whatever the mini-batch, no mean is subtracted, and there is no shift. For the squared error of one
output the gradients have a closed form. They reach the first layer through every x_i, so that the gradient of one
example does not have rank one.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from copy import copy
from functools import cache
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.allocator import new_matrix
from dsgd.ensemble.kernels.criteria import signs
from dsgd.ensemble.kernels.interface import RowFunction
from dsgd.ensemble.params import Params
from dsgd.errors import InputError

if TYPE_CHECKING:
    from torch import Tensor, nn

EPS = 1e-6  # a lower limit for the root, for units that are 0 on all inputs


def sim_bn(shape: tuple[int, ...], width: int, outputs: int) -> nn.Module:
    """Create a module from (batch, *shape) to (batch, outputs), with torch's default initialisation.

    Its buffer `inputs` (N, numbers) has the inputs for the normalisation: at first a single one, filled with ones.
    """
    module: nn.Module = _sim_bn_class()(math.prod(shape), width, outputs)
    return module


def normalises(module: nn.Module) -> bool:
    """True for a module of this kind, which needs all training inputs."""
    return isinstance(module, _sim_bn_class())


def normalise_by(module: nn.Module, inputs: Tensor) -> None:
    """Set the training inputs (N, ...) by which a module of this kind normalises."""
    module.inputs = inputs.flatten(1)


def joint[Joined: RowFunction](networks: Sequence[Joined], rows: int) -> Joined:
    """Merge networks that differ only in the inputs for normalisation into one for all their rows, `rows` each.

    For networks without these kernels return the first one; they must not differ (`one_for_all`).
    """
    import torch

    first = networks[0]
    if first.way != "sim_bn":
        return first
    module = copy(first.module)
    inputs = torch.stack([each.module.get_buffer("inputs") for each in networks])
    module._buffers = {"inputs": inputs.repeat_interleave(rows, dim=0)}
    return first.with_module(module)


def one_for_all(network: RowFunction) -> bool:
    """True if runs on different training inputs can share the network's kernels, directly or by `joint`."""
    return network.way == "sim_bn" or not normalises(network.module)


def normalises_by_data(module: nn.Module) -> bool:
    """True if these kernels support the module."""
    return type(module) is _sim_bn_class() and module.get_parameter("head.weight").shape[0] == 1


class SimBnByHand:
    """Kernels for modules for which `normalises_by_data` is true."""

    def __init__(self, network: RowFunction) -> None:
        if not normalises_by_data(network.module) or network.criterion != "signed_squared_error":
            raise InputError("the network is not normalised by its training inputs under one output; take vmapped")
        self.network = network

    def logits(self, p: Params, x: Tensor, shared: bool) -> Tensor:
        x = x.flatten(1).expand(p.rows, -1, -1) if shared else x.flatten(2)
        scale = p["gamma"] * p["head.weight"][:, 0] / self._roots(self._hidden(p, self._inputs(p)))
        return (self._hidden(p, x).relu() * scale.unsqueeze(1)).sum(dim=2, keepdim=True)

    def loss_and_grad(
        self, p: Params, x: Tensor, y: Tensor, shared: bool, weights: Tensor | None
    ) -> tuple[Tensor, Tensor]:
        import torch

        x, inputs = x.flatten(1).expand(p.rows, -1, -1) if shared else x.flatten(2), self._inputs(p)
        head, gamma = p["head.weight"][:, 0], p["gamma"]
        hidden, of_inputs = self._hidden(p, x), self._hidden(p, inputs)
        a, all_a, roots = hidden.relu(), of_inputs.relu(), self._roots(of_inputs)
        scale = gamma * head / roots
        error = torch.linalg.vecdot(a, scale.unsqueeze(1)) - signs(y, a)
        weights = error.new_full((), 1 / error.shape[1]) if weights is None else weights
        slope = (2 * weights * error).unsqueeze(1)  # (rows, 1, B)
        seen = torch.bmm(slope, a)[:, 0] / roots  # the derivative of the loss by each unit's factor gamma W2
        # d root_j / d a_j(x_i) = a_j(x_i) / (N root_j), none where the root is held at EPS
        away = torch.where(roots > EPS, seen * scale / (roots * inputs.shape[1]), 0)
        dh = slope.mT * scale.unsqueeze(1) * (hidden > 0)
        of_all = all_a * -away.unsqueeze(1)
        grads = p.like(new_matrix(p.rows, p.matrix))
        torch.baddbmm(torch.bmm(dh.mT, x), of_all.mT, inputs, out=grads["hidden.weight"])
        torch.add(dh.sum(dim=1), of_all.sum(dim=1), out=grads["hidden.bias"])
        torch.mul(seen, head, out=grads["gamma"])
        torch.mul(seen, gamma, out=grads["head.weight"][:, 0])
        return (error.square() * weights).sum(dim=1), grads.matrix

    def _inputs(self, p: Params) -> Tensor:
        """Return the training inputs (rows, N, numbers)."""
        inputs: Tensor = self.network.module.get_buffer("inputs").to(p.matrix.dtype)
        return inputs.expand(p.rows, -1, -1)

    def _hidden(self, p: Params, x: Tensor) -> Tensor:
        import torch

        return torch.baddbmm(p["hidden.bias"].unsqueeze(1), x, p["hidden.weight"].mT)

    def _roots(self, of_inputs: Tensor) -> Tensor:
        """Return sqrt(mean_i a_j(x_i)^2), (rows, width), of pre-activations (rows, N, width)."""
        return of_inputs.relu().norm(dim=1).div_(math.sqrt(of_inputs.shape[1])).clamp_(min=EPS)


@cache
def _sim_bn_class() -> Any:
    """Return the module's class. A function creates it, because naming a model must not import torch."""
    import torch
    from torch import nn

    class SimBnNet(nn.Module):
        inputs: Tensor

        def __init__(self, numbers: int, width: int, outputs: int) -> None:
            super().__init__()
            self.hidden, self.head = nn.Linear(numbers, width), nn.Linear(width, outputs, bias=False)
            self.gamma = nn.Parameter(torch.ones(width))
            self.register_buffer("inputs", torch.ones(1, numbers))

        def forward(self, x: Tensor) -> Tensor:
            of_all = self.hidden(self.inputs.to(x.dtype)).relu()
            roots = (of_all.norm(dim=0) / math.sqrt(len(of_all))).clamp(min=EPS)
            normalised = self.hidden(x.flatten(1)).relu() / roots
            out: Tensor = self.head(self.gamma * normalised)
            return out

    return SimBnNet
