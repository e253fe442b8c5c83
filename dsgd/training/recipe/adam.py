"""The directions of AdamW (Loshchilov & Hutter 2019, arXiv 1711.05101) and LAMB (You et al. 2020, arXiv 1904.00962)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from dsgd.ensemble.blocks import over_blocks, over_rows
from dsgd.ensemble.params import Params, norms_by_leaf, scale_leaves
from dsgd.ensemble.state import Memory
from dsgd.training.recipe.decay import Decaying, decay_mask, decaying
from dsgd.training.recipe.moments import Replace
from dsgd.training.recipe.spare import Spare, room

if TYPE_CHECKING:
    from torch import Tensor


class Adam(Decaying, Protocol):
    """The parameters that AdamW and LAMB share."""

    @property
    def beta1(self) -> float: ...
    @property
    def beta2(self) -> float: ...
    @property
    def eps(self) -> float: ...


def moments_at_zero(p: Params) -> Memory:
    zeros = p.matrix.new_zeros(p.matrix.shape)
    return {"first": zeros, "second": zeros.clone(), "count": p.matrix.new_zeros(p.rows, 1)}


def adam_direction(adam: Adam, grads: Params, memory: Memory, p: Params, spare: Spare) -> tuple[Params, Memory]:
    """Return the bias-corrected m / (sqrt(v) + eps) + weight_decay w, and the new moments."""
    import torch

    def block(g: Tensor, w: Tensor, m: Tensor, v: Tensor, *others: Tensor) -> None:
        new_m, new_v, out, bias_m, bias_v, *decays = others
        torch.lerp(m, g, 1 - adam.beta1, out=new_m)
        torch.mul(v, adam.beta2, out=new_v).addcmul_(g, g, value=1 - adam.beta2)
        torch.div(new_v, bias_v, out=out).sqrt_().add_(adam.eps).mul_(bias_m)  # `out` may be g, which is read no more
        torch.div(new_m, out, out=out)
        if adam.weight_decay:
            out.add_(decaying(w, *decays), alpha=adam.weight_decay)

    old, count = (memory["first"], memory["second"]), memory["count"] + 1
    first, second, out = room(old[0], spare.memory), room(old[1], spare.memory), room(grads.matrix, spare.grads)
    biases = 1 - adam.beta1**count, 1 - adam.beta2**count
    over_blocks(block, grads.matrix, p.matrix, *old, first, second, out, *biases, *decay_mask(p, adam))
    return p.like(out), {"first": first, "second": second, "count": count}


def adam_direction_with(adam: Adam, grads: Params, memory: Memory, p: Params, put: Replace) -> tuple[Params, Memory]:
    """Do the same in two passes over memory, between which `put` may replace the new moments."""
    g, count = grads.matrix, memory["count"] + 1
    first = {"first": memory["first"].lerp(g, 1 - adam.beta1)}
    second = {"second": (memory["second"] * adam.beta2).addcmul_(g, g, value=1 - adam.beta2)}
    memory = {**first, **second, **put(first, second), "count": count}
    del first, second  # those that were replaced make room for the direction
    divisor = (memory["second"] / (1 - adam.beta2**count)).sqrt_().add_(adam.eps).mul_(1 - adam.beta1**count)
    direction = memory["first"] / divisor
    if adam.weight_decay:
        direction.add_(decaying(p.matrix, *decay_mask(p, adam)), alpha=adam.weight_decay)
    return p.like(direction), memory


def trusted(direction: Params, p: Params) -> Params:
    """Scale each tensor of the direction, in place, to the norm of its parameters: LAMB's trust ratio."""

    def rows(own: Tensor, w: Tensor) -> None:
        weights, steps = norms_by_leaf(p.like(w)), norms_by_leaf(p.like(own))
        scale_leaves(p.like(own), (weights / steps).where((weights > 0) & (steps > 0), 1.0))

    over_rows(rows, direction.matrix, p.matrix)
    return direction
