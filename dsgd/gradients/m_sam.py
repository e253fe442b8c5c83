"""m-SAM, with a perturbation for each part of the mini-batch: Foret et al. 2021, arXiv 2010.01412, section 4.1."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from dsgd.ensemble.objective import Objective, batch_size_of, forgets_gradients
from dsgd.ensemble.params import Params
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import Memory, When
from dsgd.errors import bad_value, check_least
from dsgd.gradients.ascent import ascended
from dsgd.gradients.gradient import Estimate


@dataclass(frozen=True)
class MSam:
    """SAM with a separate perturbation for every `m` examples of the mini-batch.

    g = mean over the parts s of `m` examples of grad L_s(w + e_s), e_s = rho grad L_s(w) / |grad L_s(w)|. The last part
    has the remaining examples and a smaller weight.

    - `rho`: the length of each perturbation
    - `m`: the number of examples in a part; with 1 every example has its own perturbation
    """

    row_wise: ClassVar[bool] = True
    lr_by_row: ClassVar[bool] = True
    cost: ClassVar[str] = "2"

    rho: float = 0.05
    m: int = 16

    def __post_init__(self) -> None:
        check_least(self, rho=0)
        if self.m < 1:
            raise bad_value("m", self.m, "at least 1 example")

    def smallest_part(self, batch_size: int) -> int:
        """Return the number of examples in the smallest part of a mini-batch."""
        return min(batch_size, batch_size % self.m or self.m)

    def init(self, p: Params) -> Memory:
        return {}

    def estimate(self, objective: Objective, p: Params, noise: Noise, memory: Memory, at: When) -> Estimate:
        loss, total = p.matrix.new_zeros(p.rows), p.matrix.new_zeros(p.matrix.shape)
        examples = batch_size_of(objective)
        for start in range(0, examples, self.m):
            part = objective.part(start, min(start + self.m, examples))
            share = batch_size_of(part) / examples
            clean, g = part.loss_and_grad(p)
            worst = ascended(p, g, self.rho, spare=forgets_gradients(part))
            loss.add_(clean, alpha=share)
            total.add_(part.loss_and_grad(worst)[1].matrix, alpha=share)
        return Estimate(loss, p.like(total), memory)
