"""Calibrated SAM (CSAM): Tan et al. 2025, arXiv 2505.23866: confident examples weigh less in the outer loss.

Source: summaries of the ICLR 2026 version, which leave open whether the weight is differentiated; hence the parameter.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, ClassVar

from dsgd.ensemble.objective import Objective, forgets_gradients
from dsgd.ensemble.params import Params
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import Memory, When
from dsgd.errors import bad_value, check_least
from dsgd.gradients.ascent import ascended
from dsgd.gradients.gradient import Estimate

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True)
class Csam:
    """SAM with a loss that gives less weight to confident examples.

    g = grad L'_B(w + e), e as in SAM. L' multiplies -log p by (1 + p)^-gamma if the true label's probability p is above
    1/2.

    - `rho`: the length of the perturbation e
    - `gamma`: how much less confident examples weigh, from 0 (SAM) to 2
    - `detach_weight`: treat the factor as a constant instead of differentiating it
    """

    row_wise: ClassVar[bool] = True
    lr_by_row: ClassVar[bool] = True
    cost: ClassVar[str] = "2"
    classifies: ClassVar[bool] = True

    rho: float = 0.05
    gamma: float = 1.0
    detach_weight: bool = False

    def __post_init__(self) -> None:
        check_least(self, rho=0)
        if not 0 <= self.gamma <= 2:
            raise bad_value("gamma", self.gamma, "a number in [0, 2]")

    def init(self, p: Params) -> Memory:
        return {}

    @cached_property
    def outer(self) -> Calibrated:
        return Calibrated(self.gamma, self.detach_weight)

    def estimate(self, objective: Objective, p: Params, noise: Noise, memory: Memory, at: When) -> Estimate:
        loss, g = objective.loss_and_grad(p)
        worst = ascended(p, g, self.rho, spare=forgets_gradients(objective))
        outer = objective.under(self.outer) if self.gamma else objective
        return Estimate(loss, outer.loss_and_grad(worst)[1], memory)


@dataclass(frozen=True)
class Calibrated:
    """The weighted loss (..., B) of outputs (..., B, classes)."""

    gamma: float
    detach_weight: bool

    def __call__(self, outputs: Tensor, y: Tensor) -> Tensor:
        log_p = outputs.log_softmax(dim=-1).gather(-1, y.unsqueeze(-1)).squeeze(-1)
        p = log_p.detach().exp() if self.detach_weight else log_p.exp()
        return -log_p * (1 + p).pow(-self.gamma).where(p > 0.5, 1.0)
