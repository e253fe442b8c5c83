"""Fisher SAM: Kim et al. 2022, arXiv 2206.04920, with the diagonal of squared mini-batch gradients."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, ClassVar

from dsgd.ensemble.objective import Objective
from dsgd.ensemble.params import Params
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import Memory, When
from dsgd.errors import check_least
from dsgd.gradients.ascent import fisher_moved
from dsgd.gradients.gradient import Estimate

if TYPE_CHECKING:
    ...


@dataclass(frozen=True)
class FisherSam:
    """SAM with a perturbation that is small where the Fisher information is large.

    g = grad L_B(w + e), e = gamma F h / sqrt(h^T F h), h = grad L_B(w), F = 1 / (1 + eta h^2) for each parameter.

    - `gamma`: the radius, in the norm of F
    - `eta`: the influence of the Fisher information; 0 gives SAM
    """

    row_wise: ClassVar[bool] = True
    lr_by_row: ClassVar[bool] = True
    cost: ClassVar[str] = "2"

    gamma: float = 0.1
    eta: float = 0.1

    def __post_init__(self) -> None:
        check_least(self, gamma=0, eta=0)

    def init(self, p: Params) -> Memory:
        return {}

    def estimate(self, objective: Objective, p: Params, noise: Noise, memory: Memory, at: When) -> Estimate:
        loss, g = objective.loss_and_grad(p)
        worst = fisher_moved(p, g, g, self.gamma, self.eta)
        del g  # the second gradient takes its memory
        return Estimate(loss, objective.loss_and_grad(worst)[1], memory)
