"""Variance-suppressed SAM (VaSSO): Li & Giannakis 2023, arXiv 2309.15639."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from dsgd.ensemble.objective import Objective
from dsgd.ensemble.params import Params
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import Memory, When
from dsgd.errors import bad_value, check_least
from dsgd.gradients.ascent import ascended
from dsgd.gradients.gradient import Estimate


@dataclass(frozen=True)
class Vasso:
    """SAM along a moving average of the gradients, which have less noise than one mini-batch.

    g = grad L_B(w + e), e = rho v / |v|, v <- (1 - theta) v + theta grad L_B(w). v starts with the first gradient.

    - `rho`: the length of the perturbation e
    - `theta`: the weight of the newest gradient in the average; 1 gives SAM
    """

    row_wise: ClassVar[bool] = True
    lr_by_row: ClassVar[bool] = True
    cost: ClassVar[str] = "2"

    rho: float = 0.05
    theta: float = 0.9

    def __post_init__(self) -> None:
        check_least(self, rho=0)
        if not 0 < self.theta <= 1:
            raise bad_value("theta", self.theta, "a number in (0, 1], the weight of the newest gradient")

    def init(self, p: Params) -> Memory:
        return {"average": p.matrix.new_zeros(p.matrix.shape)}

    def estimate(self, objective: Objective, p: Params, noise: Noise, memory: Memory, at: When) -> Estimate:
        loss, g = objective.loss_and_grad(p)
        average = g if at.step == 0 else g.like(memory["average"].lerp(g.matrix, self.theta))
        worst = ascended(p, average, self.rho)
        del g  # the second gradient takes its memory
        return Estimate(loss, objective.loss_and_grad(worst)[1], {"average": average.matrix})
