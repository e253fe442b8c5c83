"""Adaptive SAM (ASAM): Kwon et al. 2021, arXiv 2102.11600, in its two common conventions.

A good radius differs between them: the authors' code uses 0.5, the other convention needs about 2.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, ClassVar, Literal

from dsgd.ensemble.objective import Objective
from dsgd.ensemble.params import Params, leaves_of
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import Memory, When
from dsgd.errors import check_least
from dsgd.gradients.ascent import adaptively_moved
from dsgd.gradients.gradient import Estimate, check_choice

if TYPE_CHECKING:
    ...

Convention = Literal["weights", "all"]


@dataclass(frozen=True)
class Asam:
    """SAM with a perturbation that is scaled by the size of each parameter.

    g = grad L_B(w + e), e = rho T^2 h / |T h|, h = grad L_B(w), T diagonal.

    - `rho`: the radius, relative to the parameters' size
    - `convention`: "weights", as in the authors' code, has T = |w| + xi for parameters whose name contains "weight" and
      1 for the others. "all", as in widely used copies, has T = |w| for every parameter.
    - `xi`: keeps T above 0, for the convention "weights"
    """

    row_wise: ClassVar[bool] = True
    lr_by_row: ClassVar[bool] = True
    cost: ClassVar[str] = "2"

    rho: float = 0.5
    convention: Convention = "weights"
    xi: float = 0.01

    def __post_init__(self) -> None:
        check_least(self, rho=0)
        check_choice("convention", self.convention, Convention)
        check_least(self, xi=0)

    def init(self, p: Params) -> Memory:
        return {}

    def estimate(self, objective: Objective, p: Params, noise: Noise, memory: Memory, at: When) -> Estimate:
        loss, g = objective.loss_and_grad(p)
        scaled = None if self.convention == "all" else leaves_of(p, {name for name in p if "weight" in name})
        worst = adaptively_moved(p, g, self.rho, scaled, self.xi)
        del g  # the second gradient takes its memory
        return Estimate(loss, objective.loss_and_grad(worst)[1], memory)
