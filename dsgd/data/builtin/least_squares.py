"""Quadratics with a chosen heterogeneity: node i has the loss f_i(x) = |A_i x - b_i|^2 / 2.

Sources: Koloskova et al. 2020, arXiv 2003.10422, for scaled Hessians; Vogels et al. 2021, arXiv 2110.04175, for random
ones. Here the heterogeneity and the distance of the optimum are exact, not expectations, and the start is 0.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, ClassVar, Literal, Self

import numpy as np

from dsgd.data.builtin.generated import MOST_NUMBERS, Generated, Numbers, check_parameters, digest_of, examples_of
from dsgd.data_arrays.examples import DataSet
from dsgd.ensemble.kernels.criteria import HALF_SQUARED
from dsgd.ensemble.rng import generator
from dsgd.errors import bad_value, check_least


@dataclass(frozen=True, eq=False, repr=False)
class LeastSquares(Generated):
    """Quadratics of theory papers: node i has the loss |A_i x - b_i|^2 / 2, with the heterogeneity `zeta`.

    Each node's shard has the rows of its A_i. The run's `gradient_noise` is the papers' sigma. By default the run has a
    linear model without bias that starts at 0, full batches, float64, and the metric `optimum`.

    - `dimension`: the number of parameters
    - `smoothness`: L, the largest eigenvalue of any node's Hessian
    - `condition`: the condition number of each node's random Hessian
    - `zeta`: the root mean square norm of the nodes' gradients at the optimum
    - `distance`: the distance from 0 to the optimum
    - `hessians`: random, with the singular values of A_i evenly spaced from sqrt(L / condition) to sqrt(L); or scaled,
      with A_i = sqrt(L) (i / n) I for i = 1 to n
    - `split`: the seed of the problem; by default the run's seed
    """

    run_defaults: ClassVar[Mapping[str, Any]] = {**Generated.run_defaults, "batch_size": "full"}

    dimension: int = 10
    smoothness: float = 1.0
    condition: float = 4.0
    zeta: float = 0.0
    distance: float = 1.0
    hessians: Literal["random", "scaled"] = "random"
    split: int | None = None

    _n = 16

    def __post_init__(self) -> None:
        check_parameters(self, smoothness=self.smoothness)
        check_least(self, zeta=0, distance=0)
        if self.hessians not in ("random", "scaled"):
            raise bad_value("hessians", self.hessians, "one of random, scaled")
        if self.hessians == "scaled" and self.condition != LeastSquares.condition:
            raise bad_value("condition", self.condition, "it only with hessians=random")

    def for_run(self, n: int, seed: int) -> Self:
        if n * self.dimension**2 > MOST_NUMBERS:
            knob, value = ("n", n) if n > self.dimension**2 else ("task.dimension", self.dimension)
            raise bad_value(knob, value, f"less: n * task.dimension^2 may be at most {MOST_NUMBERS:,} in least_squares")
        problem = super().for_run(n, seed)
        vars(problem)["_n"] = n
        return problem

    @property
    def alike(self) -> LeastSquares:
        """Return the same value for all draws and heterogeneities, so that their runs are trained together."""
        return replace(self, zeta=0.0, split=None)

    def generate(self) -> DataSet:
        n, d = self._n, self.dimension
        if self.zeta and n == 1:
            raise bad_value("zeta", self.zeta, "0 for a single node; algorithm=centralized keeps the n nodes' problem")
        a = self._matrices()
        direction = generator(self.draw, "least_squares", "optimum").standard_normal(d)
        optimum = self.distance / np.linalg.norm(direction) * direction
        # The gradient of f_i at the optimum is A_i^T times the residual.
        residuals = np.linalg.solve(a.swapaxes(1, 2), self._gradients_at_optimum(a)[..., None])[..., 0]
        b = a @ optimum - residuals

        # A node's loss is the mean over its d examples, and f_i is a sum.
        x, y = math.sqrt(d) * a.reshape(n * d, d), math.sqrt(d) * b.reshape(n * d, 1)
        examples = examples_of(x, y, owners=np.repeat(np.arange(n), d))
        return DataSet(examples, examples, 1, digest_of(examples), HALF_SQUARED)

    def _matrices(self) -> Numbers:
        """Return all A_i, (n, d, d)."""
        n, d = self._n, self.dimension
        if self.hessians == "scaled":
            return np.multiply.outer(math.sqrt(self.smoothness) * np.arange(1, n + 1) / n, np.eye(d))
        singular_values = math.sqrt(self.smoothness) * np.linspace(1, self.condition**-0.5, d)
        rotations = np.linalg.qr(generator(self.draw, "least_squares", "rotations").standard_normal((n, d, d))).Q
        matrices: Numbers = (rotations * singular_values).swapaxes(1, 2)
        return matrices

    def _gradients_at_optimum(self, a: Numbers) -> Numbers:
        """Return gradients (n, d) whose sum is 0, and whose root mean square norm is `zeta`."""
        if not self.zeta:
            return np.zeros(a.shape[:2])
        # The papers give the nodes independent gradients at 0. These are the gradients at that problem's optimum.
        at_zero = generator(self.draw, "least_squares", "gradients").standard_normal(a.shape[:2])
        hessians = a.swapaxes(1, 2) @ a
        gradients = at_zero - hessians @ np.linalg.solve(hessians.sum(axis=0), at_zero.sum(axis=0))
        scaled: Numbers = gradients * (self.zeta * math.sqrt(len(a)) / np.linalg.norm(gradients))
        return scaled
