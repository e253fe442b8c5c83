"""The mean gradient over isotropic Gaussian perturbations of the parameters.

Source: Zhu et al. 2023, arXiv 2306.02913, with Xi a multiple of the identity.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from dsgd.ensemble.objective import Objective
from dsgd.ensemble.params import Params
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import Memory, When
from dsgd.errors import check_least
from dsgd.gradients.gradient import Estimate, sampled


@dataclass(frozen=True)
class AverageDirection:
    """The mean gradient under isotropic Gaussian noise of length `rho`; not the SAM that D-SGD follows.

    g = mean of grad L_B(w + e), e ~ N(0, (rho^2 / d) I). This is not the baseline that D-SGD is equivalent to: its
    noise lacks the shape of the replicas' covariance. That baseline is `spectral_sam`.

    - `rho`: the root mean square of |e|
    - `samples`: the number of draws of e, each of which costs a gradient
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
        scale = p.matrix.new_full((p.rows,), self.rho / p.layout.d**0.5)
        return Estimate(*sampled(objective, p, noise, self.samples, lambda z: scale), memory)
