"""Stable SAM (SSAM), SAM's gradient at the plain gradient's length: Tan et al. 2025, JMLR 26 24-0065, arXiv 2401.07250.

The formulas are those of the authors' code, for both ascent steps.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Literal

from dsgd.ensemble.objective import Objective, forgets_gradients
from dsgd.ensemble.params import TINY, Params, moved_over, norm
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import Memory, When
from dsgd.errors import check_least
from dsgd.gradients.gradient import Estimate, check_choice

Ascent = Literal["usam", "sam"]


@dataclass(frozen=True)
class Ssam:
    """SAM with the gradient rescaled to the length of the plain one.

    g = h' |h| / |h'|, h = grad L_B(w), h' = grad L_B(w + e).

    - `rho`: the size of the perturbation e
    - `ascent`: e = rho h as in USAM ("usam", the paper's choice), or rho h / |h| as in SAM ("sam")
    """

    row_wise: ClassVar[bool] = True
    lr_by_row: ClassVar[bool] = True
    cost: ClassVar[str] = "2"

    rho: float = 0.05
    ascent: Ascent = "usam"

    def __post_init__(self) -> None:
        check_least(self, rho=0)
        check_choice("ascent", self.ascent, Ascent)

    def init(self, p: Params) -> Memory:
        return {}

    def estimate(self, objective: Objective, p: Params, noise: Noise, memory: Memory, at: When) -> Estimate:
        loss, g = objective.loss_and_grad(p)
        length = norm(g)
        scale = self.rho / (length + TINY) if self.ascent == "sam" else self.rho + 0 * length
        perturbed = objective.loss_and_grad(moved_over(p, g, scale, forgets_gradients(objective)))[1]
        factor = length / (norm(perturbed) + TINY)
        return Estimate(loss, perturbed.like(perturbed.matrix.mul_(factor.unsqueeze(1))), memory)
