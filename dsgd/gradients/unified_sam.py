"""Unified SAM, between USAM and SAM: Oikonomou & Loizou 2025, arXiv 2503.02225."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Literal

from dsgd.ensemble.objective import Objective, forgets_gradients
from dsgd.ensemble.params import TINY, Params, moved_over, norm
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import Memory, When
from dsgd.errors import bad_value, check_least
from dsgd.gradients.gradient import Estimate

Growing = Literal["1-1/t"]


@dataclass(frozen=True)
class UnifiedSam:
    """SAM between its two forms: USAM for `lam` 0, SAM for `lam` 1.

    g = grad L_B(w + e), e = rho (1 - lam + lam / |h|) h, h = grad L_B(w).

    - `rho`: the size of the perturbation
    - `lam`: a number in [0, 1], or "1-1/t", which moves from USAM to SAM with the number t of the step
    """

    row_wise: ClassVar[bool] = True
    lr_by_row: ClassVar[bool] = True
    cost: ClassVar[str] = "2"

    rho: float = 0.05
    lam: float | Growing = "1-1/t"

    def __post_init__(self) -> None:
        check_least(self, rho=0)
        if self.lam != "1-1/t" and not (isinstance(self.lam, int | float) and 0 <= self.lam <= 1):
            raise bad_value("lam", self.lam, "a number in [0, 1], or 1-1/t")

    def init(self, p: Params) -> Memory:
        return {}

    def estimate(self, objective: Objective, p: Params, noise: Noise, memory: Memory, at: When) -> Estimate:
        lam = 1 - 1 / (at.step + 1) if isinstance(self.lam, str) else self.lam
        loss, g = objective.loss_and_grad(p)
        point = moved_over(p, g, self.rho * (1 - lam + lam / (norm(g) + TINY)), forgets_gradients(objective))
        return Estimate(loss, objective.loss_and_grad(point)[1], memory)
