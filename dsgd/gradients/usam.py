"""Unnormalised SAM (USAM): Andriushchenko & Flammarion 2022, arXiv 2206.06232."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from dsgd.ensemble.objective import Objective, forgets_gradients
from dsgd.ensemble.params import Params, Scaled
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import Memory, When
from dsgd.errors import check_least
from dsgd.gradients.gradient import Estimate


@dataclass(frozen=True)
class Usam:
    """SAM with a perturbation that is proportional to the gradient, instead of a fixed length.

    g = grad L_B(w + e), e = rho grad L_B(w).

    - `rho`: the step size uphill, in the unit of a learning rate
    """

    row_wise: ClassVar[bool] = True
    lr_by_row: ClassVar[bool] = True
    cost: ClassVar[str] = "2"

    rho: float = 0.05

    def __post_init__(self) -> None:
        check_least(self, rho=0)

    def init(self, p: Params) -> Memory:
        return {}

    def estimate(self, objective: Objective, p: Params, noise: Noise, memory: Memory, at: When) -> Estimate:
        loss, g = objective.loss_and_grad(p)
        point = p + Scaled(g, self.rho, spare=forgets_gradients(objective))
        return Estimate(loss, objective.loss_and_grad(point)[1], memory)
