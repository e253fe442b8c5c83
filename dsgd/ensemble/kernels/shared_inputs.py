"""Kernels for one linear layer whose rows have the same inputs in groups, as those of stacked runs with one seed do.

The inputs are not copied for each row, and the many products of a matrix with a vector become one product per group.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

import numpy as np

from dsgd.ensemble.kernels.criteria import squared_loss
from dsgd.ensemble.kernels.interface import RowFunction
from dsgd.ensemble.kernels.linear_layers import is_least_squares, only_layer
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

        layer = only_layer(network)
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
        layer = only_layer(network)
        self.weight, self.bias = f"{layer}.weight", f"{layer}.bias"
        self.is_least_squares = is_least_squares(network)

    def logits(self, p: Params, x: Tensor, shared: bool) -> Tensor:
        return self.network.call.layout.with_both_classes(self._outputs(p, x))

    def loss_and_grad(
        self, p: Params, x: Tensor, y: Tensor, shared: bool, weights: Tensor | None
    ) -> tuple[Tensor, Tensor]:
        import torch

        loss, slopes = self._loss_and_slopes(self._outputs(p, x).detach(), y, weights)
        grads = self.groups.bmm(slopes, x.flatten(2)).flatten(1)
        if self.bias in p.layout.spans:
            grads = torch.cat([grads, slopes.sum(dim=2)], dim=1)
        return loss, grads

    def _loss_and_slopes(self, outputs: Tensor, y: Tensor, weights: Tensor | None) -> tuple[Tensor, Tensor]:
        """Return the loss (rows,), and its derivative by the outputs as (rows, outputs, B)."""
        import torch

        if self.is_least_squares:
            loss, weighted = squared_loss(self.network.criterion, (outputs - y.to(outputs.dtype)).mT, weights)
            return loss, weighted.mul_(2)
        with torch.enable_grad():
            losses = self.network.criterion_of(self.network.call.layout.with_both_classes(outputs.requires_grad_()), y)
            total = losses.mean(dim=1) if weights is None else (losses * weights).sum(dim=1)
            (slopes,) = torch.autograd.grad(total.sum(), outputs)
        return total.detach(), slopes.mT

    def _outputs(self, p: Params, x: Tensor) -> Tensor:
        outputs = self.groups.bmm(p[self.weight], x.flatten(2).mT).mT
        return outputs.add_(p[self.bias].unsqueeze(1)) if self.bias in p.layout.spans else outputs
