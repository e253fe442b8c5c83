"""Linear layers and embeddings of k replicas, whose backward passes write the weights' gradients into the rows.

Autograd would allocate each such gradient, and the kernels would then copy it. Here it gets none for these weights.
The layers have no second derivatives, so metrics take theirs from the module itself.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor
from torch.autograd.function import once_differentiable

SMALL_WEIGHT = 2**11  # numbers; for smaller weights, one call per row costs more than a copy of all rows
NARROW = 16  # outputs; with fewer, MKL takes up to three times as long for x W^T as for its transpose


def is_taken_by_row(weight: Tensor) -> bool:
    """True if a weight (k, ...) is worth one call per row, in the rows' own memory. For a GPU see `alignment`."""
    return not weight.is_cuda and weight.shape[1:].numel() > SMALL_WEIGHT


@dataclass
class Place:
    """A parameter's part (k, ...) of the matrix of gradients. It holds arbitrary numbers until it is `written`.

    A parameter that is tied or reused gets several gradients, which add up.
    """

    numbers: Tensor
    written: bool = False

    def add(self, gradient: Tensor) -> None:
        """Add a gradient (k, ...), or one (1, ...) for all rows."""
        if self.written:
            self.numbers.add_(gradient)
        else:
            self.numbers.copy_(gradient)
        self.written = True

    def add_product(self, left: Tensor, right: Tensor) -> None:
        """Add the batched product of two factors."""
        if not is_taken_by_row(self.numbers):
            self.add(torch.bmm(left, right))
            return
        self.numbers.baddbmm_(left, right, beta=int(self.written))  # 0 ignores what the memory holds
        self.written = True

    def zero_if_unwritten(self) -> None:
        """Make the numbers a sum, if only of no gradients."""
        if not self.written:
            self.numbers.zero_()
        self.written = True


Places = Mapping[int, Place]  # by the `id` of a parameter's tensor (k, ...)


def product(x: Tensor, w: Tensor, b: Tensor | None) -> Tensor:
    """Return x W^T + b for inputs (k, B, features)."""
    if w.shape[1] < NARROW <= x.shape[1] and is_taken_by_row(w):
        transposed = torch.bmm(w, x.mT) if b is None else torch.baddbmm(b.unsqueeze(2), w, x.mT)
        return transposed.mT.clone(memory_format=torch.contiguous_format)  # the next layer may change it in place
    return torch.bmm(x, w.mT) if b is None else torch.baddbmm(b.unsqueeze(1), x, w.mT)


class Product(torch.autograd.Function):
    """`product`, with the places `dw` and `db`. The last argument requires a gradient if no other tensor does."""

    @staticmethod
    def forward(ctx: Any, x: Tensor, w: Tensor, b: Tensor | None, dw: Place, db: Place | None, _: Tensor | None) -> Any:
        ctx.save_for_backward(x, w)
        ctx.places = dw, db
        return product(x, w, b)

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, *grads: Tensor) -> Any:
        (dy,) = grads
        x, w = ctx.saved_tensors
        dw, db = ctx.places
        dw.add_product(dy.mT, x)
        if db is not None:
            db.add(dy.sum(dim=1))
        dx = torch.bmm(dy, w) if ctx.needs_input_grad[0] else None
        return dx, None, None, None, None, None


def lookup(tokens: Tensor, tables: Tensor) -> Tensor:
    """Return the vectors (k, count, width) of tokens (k, count), each from its replica's table."""
    vectors = tables.new_empty(*tokens.shape, tables.shape[2])
    for table, own_tokens, own_vectors in zip(tables, tokens, vectors, strict=True):
        torch.index_select(table, 0, own_tokens, out=own_vectors)
    return vectors


class Lookup(torch.autograd.Function):
    """`lookup`, with the place of the tables' gradients."""

    @staticmethod
    def forward(ctx: Any, tokens: Tensor, tables: Tensor, place: Place) -> Any:
        ctx.save_for_backward(tokens)
        ctx.place = place
        return lookup(tokens, tables)

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, *grads: Tensor) -> Any:
        (dy,) = grads
        (tokens,) = ctx.saved_tensors
        ctx.place.zero_if_unwritten()
        for table, own_tokens, own_dy in zip(ctx.place.numbers, tokens, dy, strict=True):
            table.index_add_(0, own_tokens, own_dy)
        return None, None, None
