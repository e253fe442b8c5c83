"""DP-SGD: differential privacy for each example, by per-example clipping, Poisson sampling and Gaussian noise.

Source: Abadi et al. 2016, arXiv 1607.00133, algorithm 1, on each replica's shard. The parameters have Opacus's names.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from typing import ClassVar

import numpy as np

from dsgd.data.sampling import PoissonSampler
from dsgd.ensemble.objective import Batch, Objective
from dsgd.ensemble.params import Params
from dsgd.ensemble.per_example import clipped_sum
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import Memory, When
from dsgd.ensemble.transfers import to_device
from dsgd.gradients.accountant import calibrate, largest_epsilon
from dsgd.gradients.gradient import Estimate
from dsgd.gradients.private import Private, refusing_rewrites


@dataclass(frozen=True)
class DpSgd(Private):
    """DP-SGD: example-level differential privacy, with per-example clipping and Poisson sampling.

    g = (sum of clip(g_e, C) + sigma C z) / B, z ~ N(0, I), where B is the expected batch size. It adds the column
    `epsilon`, and needs disjoint shards. dsgd simulates privacy and gives none: the seed reveals the noise.

    - `max_grad_norm`: C, the largest norm of one example's gradient
    - `noise_multiplier`: sigma; 1 unless `epsilon` is given
    - `epsilon`: the target at the end of the run, from which dsgd computes `noise_multiplier`
    - `delta`: the delta of (epsilon, delta)-differential privacy
    """

    cost: ClassVar[str] = "2"

    max_grad_norm: float = 1.0
    noise_multiplier: float | None = None
    epsilon: float | None = None
    delta: float = 1e-5

    def __post_init__(self) -> None:
        self._check(noise_multiplier=self.noise_multiplier)


@dataclass(frozen=True, eq=False)
class DpSgdMechanism:
    """DP-SGD in a run of so many `steps`. `gradients(step)` returns how many each replica has taken by then, (n,)."""

    settings: DpSgd
    sampler: PoissonSampler
    gradients: Callable[[int], np.ndarray]
    steps: int

    def init(self, p: Params) -> Memory:
        return {}

    def estimate(self, objective: Objective, p: Params, noise: Noise, memory: Memory, at: When) -> Estimate:
        assert isinstance(objective, Batch)
        replicas, limit = [replica for _, replica in noise.rows], self.settings.max_grad_norm
        with refusing_rewrites(objective, p):
            loss, total = clipped_sum(objective, p, limit, self.sampler.sizes(at.step)[replicas].tolist())
        total.matrix.add_(noise.normal(p.matrix, "privacy").mul_(self.multiplier * limit))
        # The actual batch size depends on who is in the data, so dividing by it would leak.
        expected = to_device(self.sampler.expected_sizes[replicas], p.matrix.device, p.matrix.dtype)
        return Estimate(loss / expected, p.like(total.matrix.div_(expected[:, None])), memory)

    @cached_property
    def multiplier(self) -> float:
        """Return sigma, which is the same for all replicas."""
        if self.settings.epsilon is None:
            return 1.0 if self.settings.noise_multiplier is None else self.settings.noise_multiplier
        return calibrate(lambda multiplier: self._epsilon(multiplier, self.steps), self.settings.epsilon)

    def _epsilon(self, multiplier: float, step: int) -> float:
        return largest_epsilon(multiplier, self.sampler.rates, self.gradients(step), self.settings.delta)

    def columns(self, step: int) -> dict[str, float]:
        """Return the epsilon after so many steps, and the noise if dsgd has chosen it."""
        chosen = {"noise_multiplier": self.multiplier} if self.settings.epsilon else {}
        return {"epsilon": self._epsilon(self.multiplier, step), **chosen}
