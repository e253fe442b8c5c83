"""Plain SGD: the gradient of the mini-batch loss."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from dsgd.ensemble.objective import Objective
from dsgd.ensemble.params import Params
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import Memory, When
from dsgd.gradients.gradient import Estimate


@dataclass(frozen=True)
class Plain:
    """The gradient of the mini-batch loss, as in SGD: g = grad L_B(w)."""

    row_wise: ClassVar[bool] = True
    lr_by_row: ClassVar[bool] = True
    cost: ClassVar[str] = "1"

    def init(self, p: Params) -> Memory:
        return {}

    def estimate(self, objective: Objective, p: Params, noise: Noise, memory: Memory, at: When) -> Estimate:
        return Estimate(*objective.loss_and_grad(p), memory)
