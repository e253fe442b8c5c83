"""Perturbation steps shared by SAM variants: ascent along the gradient in several norms, and projections."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dsgd.ensemble import params as trees
from dsgd.ensemble.params import TINY, Params

if TYPE_CHECKING:
    from torch import Tensor


def ascended(p: Params, g: Params, rho: float, spare: bool = False) -> Params:
    """Return p + rho g / |g|: the point where the loss is largest within rho, to first order.

    It may take the memory of a `spare` g.
    """
    return trees.moved_over(p, g, rho / (trees.norm(g) + TINY), spare)


def adaptively_moved(
    p: Params, g: Params, radius: float | Tensor, scaled: Tensor | None = None, xi: float = 0.0
) -> Params:
    """Return p + radius T^2 g / |T g|, radius a number or (rows, 1).

    T = |p| + xi where `scaled` (d,), else 1; None: T = |p|.
    """
    import torch

    # Indices are faster than a mask, but to count them the host would wait for a GPU.
    ones = None if scaled is None or scaled.is_cuda else (~scaled).nonzero()[:, 0]

    def moved(out: Tensor, w: Tensor, h: Tensor, radius: Tensor) -> None:
        size = w.abs()
        if ones is not None:
            size.add_(xi).index_fill_(1, ones, 1.0)
        elif scaled is not None:
            size.add_(xi).masked_fill_(~scaled, 1.0)
        torch.mul(size, h, out=out)
        length = out.norm(dim=1, keepdim=True) + TINY
        torch.addcmul(w, out.mul_(size), radius / length, out=out)

    radii = radius if not isinstance(radius, int | float) else p.matrix.new_full((p.rows, 1), radius)
    return trees.by_blocks(moved, p, g.matrix, radii)


def fisher_moved(p: Params, g: Params, of: Params, gamma: float, eta: float) -> Params:
    """Return p + gamma F g / sqrt(g^T F g), F = 1 / (1 + eta of^2)."""
    import torch

    def moved(out: Tensor, w: Tensor, h: Tensor, of: Tensor) -> None:
        torch.div(h, of.square().mul_(eta).add_(1), out=out)
        length = trees.dot(p.like(out), p.like(h)).unsqueeze(1).sqrt() + TINY
        torch.addcmul(w, out, gamma / length, out=out)

    return trees.by_blocks(moved, p, g.matrix, of.matrix)


def without_across(g: Params, perturbed: Params, alpha: float) -> Params:
    """Return perturbed - alpha g_perp, g_perp = g - <g, perturbed> perturbed / |perturbed|^2."""
    along = trees.dot(g, perturbed) / (trees.dot(perturbed, perturbed) + TINY**2)
    return trees.combined(perturbed, 1 + alpha * along, g, -alpha)
