"""Sharpness-aware minimization: Foret et al. 2021, arXiv 2010.01412, equations 2 and 3 with p = 2."""

from __future__ import annotations

from bisect import bisect_right
from dataclasses import dataclass
from itertools import pairwise
from typing import ClassVar

from dsgd.ensemble.objective import Objective, at_worst, forgets_gradients
from dsgd.ensemble.params import Params
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import Memory, When
from dsgd.errors import bad_value, check_least
from dsgd.gradients.ascent import ascended
from dsgd.gradients.gradient import Estimate


@dataclass(frozen=True)
class Sam:
    """The gradient at distance `rho` uphill, where the loss is largest to first order.

    g = grad L_B(w + e), e = rho grad L_B(w) / |grad L_B(w)|.

    - `rho`: the length of the perturbation e
    - `milestones`, `rhos`: from step `milestones[k]` on the length is `rhos[k]`
    """

    row_wise: ClassVar[bool] = True
    lr_by_row: ClassVar[bool] = True
    cost: ClassVar[str] = "2"

    rho: float = 0.05
    milestones: tuple[int, ...] = ()
    rhos: tuple[float, ...] = ()

    def __post_init__(self) -> None:
        check_least(self, rho=0)
        if not all(rho >= 0 for rho in self.rhos):
            raise bad_value("rhos", list(self.rhos), "numbers of at least 0")
        if len(self.milestones) != len(self.rhos):
            raise bad_value("rhos", list(self.rhos), f"as many as milestones, {len(self.milestones)}")
        if any(later <= earlier for earlier, later in pairwise((0, *self.milestones))):
            raise bad_value("milestones", list(self.milestones), "steps that rise")

    def init(self, p: Params) -> Memory:
        return {}

    def estimate(self, objective: Objective, p: Params, noise: Noise, memory: Memory, at: When) -> Estimate:
        rho = self.rho_at(at.step)
        if quicker := at_worst(objective, p, rho):
            return Estimate(*quicker, memory)
        loss, g = objective.loss_and_grad(p)
        worst = ascended(p, g, rho, spare=forgets_gradients(objective))
        return Estimate(loss, objective.loss_and_grad(worst)[1], memory)

    def rho_at(self, step: int) -> float:
        """Return the radius at a step."""
        return (self.rho, *self.rhos)[bisect_right(self.milestones, step)]
