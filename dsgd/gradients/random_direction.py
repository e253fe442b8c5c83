"""SAM along a random direction of fixed length: Foret et al. 2021, arXiv 2010.01412, appendix C.5.

The isotropic average-direction sharpness of Wen, Ma & Li 2023 (arXiv 2211.05729), table 1, has this gradient.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, ClassVar

from dsgd.ensemble.objective import Objective
from dsgd.ensemble.params import Params, norm
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import Memory, When
from dsgd.errors import check_least
from dsgd.gradients.gradient import Estimate, sampled

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True)
class RandomDirection:
    """The gradient at distance `rho` from the replica, in a random direction.

    g = grad L_B(w + e), e = rho z / |z|, z ~ N(0, I).

    - `rho`: the length of the perturbation e
    - `samples`: the number of draws of e that are averaged, each of which costs a gradient
    """

    row_wise: ClassVar[bool] = True
    lr_by_row: ClassVar[bool] = True
    cost: ClassVar[str] = "samples"

    rho: float = 0.05
    samples: int = 1

    def __post_init__(self) -> None:
        check_least(self, rho=0, samples=1)

    def init(self, p: Params) -> Memory:
        return {}

    def estimate(self, objective: Objective, p: Params, noise: Noise, memory: Memory, at: When) -> Estimate:
        def length(z: Params) -> Tensor:
            return self.rho / norm(z)

        return Estimate(*sampled(objective, p, noise, self.samples, length), memory)
