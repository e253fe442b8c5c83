"""LookSAM, which computes the SAM gradient only every k steps: Liu et al. 2022, arXiv 2203.02714.

`tensor` is the projection in public copies of the code; `global` follows the formulas, over all parameters at once.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, ClassVar, Literal

from dsgd.ensemble.objective import Objective
from dsgd.ensemble.params import TINY, Params, dot, leaf_dots, leaf_norms, moved, norm
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import Memory, When
from dsgd.errors import bad_value, check_least
from dsgd.gradients.ascent import ascended
from dsgd.gradients.gradient import Estimate, check_choice

if TYPE_CHECKING:
    from torch import Tensor

Projection = Literal["global", "tensor"]
ROUNDINGS = 100  # in units of the precision and of the gradient: a shorter orthogonal part is rounding


@dataclass(frozen=True)
class LookSam:
    """SAM that computes the perturbed gradient only at every `k`-th step, and reuses one component of it.

    At every k-th step, from the first, g is SAM's, and its part v orthogonal to grad L_B(w) is stored. At the others
    g = h + alpha (|h| / |v|) v, h = grad L_B(w).

    - `rho`: the length of SAM's perturbation
    - `k`: the number of steps between two SAM gradients
    - `alpha`: the weight of the stored part
    - `projection`: use one angle for all parameters ("global"), or one for each tensor ("tensor")
    """

    row_wise: ClassVar[bool] = True
    lr_by_row: ClassVar[bool] = True
    cost: ClassVar[str] = "1 + 1/k"

    rho: float = 0.1
    k: int = 10
    alpha: float = 0.7
    projection: Projection = "global"

    def __post_init__(self) -> None:
        check_least(self, rho=0)
        if self.k < 1:
            raise bad_value("k", self.k, "at least 1 step")
        check_least(self, alpha=0)
        check_choice("projection", self.projection, Projection)

    def init(self, p: Params) -> Memory:
        return {"orthogonal": p.matrix.new_zeros(p.matrix.shape), "length": p.matrix.new_zeros(p.rows, 1)}

    def estimate(self, objective: Objective, p: Params, noise: Noise, memory: Memory, at: When) -> Estimate:
        import torch

        loss, g = objective.loss_and_grad(p)
        if at.step % self.k:
            orthogonal = p.like(memory["orthogonal"])
            length = leaf_norms(orthogonal) if self.projection == "tensor" else memory["length"][:, 0]
            factor = self.alpha * (clean := self._norm(g)) / (length + TINY)
            rounding = ROUNDINGS * torch.finfo(g.matrix.dtype).eps * clean
            return Estimate(loss, _plus(g, orthogonal, factor.where(length > rounding, 0.0)), memory)
        worst = ascended(p, g, self.rho)
        perturbed = objective.loss_and_grad(worst)[1]
        along = self._dot(perturbed, g) / (self._norm(g).square() + TINY**2)
        orthogonal = _plus(perturbed, g, -along)
        length = norm(orthogonal).unsqueeze(1)
        return Estimate(loss, perturbed, {"orthogonal": orthogonal.matrix, "length": length})

    def _norm(self, p: Params) -> Tensor:
        """Return the norm (rows,), or (rows, d) if each tensor has its own."""
        return leaf_norms(p) if self.projection == "tensor" else norm(p)

    def _dot(self, p: Params, q: Params) -> Tensor:
        return leaf_dots(p, q) if self.projection == "tensor" else dot(p, q)


def _plus(p: Params, q: Params, factor: Tensor) -> Params:
    """Return p + factor q, the factor (rows,) or (rows, d)."""
    return moved(p, q, factor) if factor.dim() == 1 else p.like(p.matrix.addcmul(q.matrix, factor))
