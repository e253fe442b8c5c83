"""Kernels for one linear layer whose rows have the same inputs in groups, as those of stacked runs with one seed do.

The inputs are not copied for each row, and the many products of a matrix with a vector become one product per group.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

import numpy as np

from dsgd.ensemble.kernels.interface import RowFunction
from dsgd.ensemble.kernels.linear_layers import chain_of
from dsgd.ensemble.params import Params
from dsgd.ensemble.threads import thread_count, torch_threads

if TYPE_CHECKING:
    from torch import Tensor

MOST_SLOTS_PER_ROW = 2  # smaller groups are filled up to the largest
MOST_OUTPUTS_PER_EXAMPLE = 2  # with more, sorting the weights into groups costs more than copying the inputs


@dataclass(frozen=True, eq=False)
class InputGroups:
    """The rows in groups with equal inputs. `members` has the row in each slot, and `slots` the slot of each row."""

    members: Tensor
    slots: Tensor

    @classmethod
    def of(cls, network: RowFunction, groups: np.ndarray, batch_size: int) -> InputGroups | None:
        """Sort the rows by their `groups` (rows,). Return None if these kernels do not suit the network, or not pay."""
        import torch

        layer = _only_layer(network)
        sizes = np.bincount(groups)
        size, count = sizes.max(), len(sizes)
        if layer is None or size * count > MOST_SLOTS_PER_ROW * len(groups):
            return None
        outputs = network.layout.spans[f"{layer}.weight"][2][0]
        if outputs > MOST_OUTPUTS_PER_EXAMPLE * batch_size:
            return None
        members = np.concatenate([np.resize(np.flatnonzero(groups == group), size) for group in range(count)])
        slots = np.unique(members, return_index=True)[1]
        return cls(torch.from_numpy(members), torch.from_numpy(slots))

    def bmm(self, of_rows: Tensor, of_groups: Tensor) -> Tensor:
        """Multiply each row's matrix (rows, a, b) by that of its group (groups, b, c). No row affects another."""
        import torch

        _, a, b = of_rows.shape
        grouped = of_rows.index_select(0, self.members).reshape(len(of_groups), -1, b)
        with torch_threads(thread_count()):
            products = torch.bmm(grouped, of_groups)
        return products.view(len(self.members), a, -1).index_select(0, self.slots)


class SharedInputs:
    """Kernels that take the inputs of each group, x (groups, B, ...), beside the labels of each row."""

    def __init__(self, network: RowFunction, groups: InputGroups) -> None:
        self.network, self.groups = network, groups
        layer = _only_layer(network)
        self.weight, self.bias = f"{layer}.weight", f"{layer}.bias"

    def logits(self, p: Params, x: Tensor, shared: bool) -> Tensor:
        return self.network.call.layout.with_both_classes(self._outputs(p, x))

    def loss_and_grad(
        self, p: Params, x: Tensor, y: Tensor, shared: bool, weights: Tensor | None
    ) -> tuple[Tensor, Tensor]:
        import torch

        outputs = self._outputs(p, x).detach().requires_grad_()
        with torch.enable_grad():
            losses = self.network.criterion_of(self.network.call.layout.with_both_classes(outputs), y)
            total = losses.mean(dim=1) if weights is None else (losses * weights).sum(dim=1)
            (slopes,) = torch.autograd.grad(total.sum(), outputs)
        grads = p.like(torch.empty_like(p.matrix))
        grads[self.weight].copy_(self.groups.bmm(slopes.mT, x.flatten(2)))
        if self.bias in p.layout.spans:
            grads[self.bias].copy_(slopes.sum(dim=1))
        return total.detach(), grads.matrix

    def _outputs(self, p: Params, x: Tensor) -> Tensor:
        outputs = self.groups.bmm(p[self.weight], x.flatten(2).mT).mT
        return outputs.add_(p[self.bias].unsqueeze(1)) if self.bias in p.layout.spans else outputs


def _only_layer(network: RowFunction) -> str | None:
    """Return the name of the linear layer that makes up a module on the CPU; None for any other."""
    from torch import nn

    chain = chain_of(network.module) if network.way == "stacked" else None
    if chain is None:
        return None
    layers = [(name, layer) for name, layer in chain if type(layer) is not nn.Flatten]
    return layers[0][0] if len(layers) == 1 and type(layers[0][1]) is nn.Linear else None
