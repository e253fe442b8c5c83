"""Centralized average-direction SAM that predicts D-SGD from the spectrum of the mixing matrix alone.

Theorem 1 of Zhu et al. 2023 (arXiv 2306.02913) needs the replicas' covariance Xi. Here three deviation vectors carry
Xi from step to step, each for a band of W's eigenvalues. The method is ours (docs/reference/equivalence.md), and
its steps are in dsgd/training/twins/baseline.py.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, NamedTuple, NoReturn

import numpy as np

from dsgd.ensemble.objective import Objective
from dsgd.ensemble.params import Params
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import Memory, When
from dsgd.errors import KnobError
from dsgd.gradients.training import Training

BANDS = 3
POINTS = BANDS + 1
OUTSIDE_A_RUN = (
    "got spectral_sam, which needs an optimizer state for each of its four points; expected it as the gradient or a "
    "twin of a dsgd.Run, or average_direction_sam"
)


@dataclass(frozen=True)
class SpectralSam:
    """One centralized model, trained by average-direction SAM to predict D-SGD on the run's graph.

    g is the mean gradient at four points around w, whose covariance evolves as that of the replicas would. The method
    knows the graph by its spectrum, and has no radius to tune. The run holds one replica for any number of nodes.
    """

    centralized: ClassVar[bool] = True
    cost: ClassVar[str] = "1"

    def init(self, p: Params) -> Memory:
        return {}

    def estimate(self, objective: Objective, p: Params, noise: Noise, memory: Memory, at: When) -> NoReturn:
        """Refuse: the method is a whole step, not only its gradient."""
        raise KnobError("gradient", OUTSIDE_A_RUN)

    def within(self, training: Training) -> SpectralSam:
        """Refuse a training loop that is not dsgd's."""
        if training.topology is None:
            raise KnobError("gradient", OUTSIDE_A_RUN)
        return self


class Bands(NamedTuple):
    """Up to three eigenvalues `mu`, ascending, and the number of W's `modes` that each stands for."""

    mu: np.ndarray
    modes: np.ndarray


def spectral_bands(eigenvalues: np.ndarray, steps: int) -> Bands:
    """Reduce the n - 1 eigenvalues of W other than its 1 to bands, whose modes add up to n - 1.

    The bands are the nodes of a Gauss-Radau rule. One is the smallest eigenvalue, which sets the stability threshold.
    A mode weighs by the number of steps for which it keeps noise, 1 / (1 - mu + 1 / steps).

    >>> bands = spectral_bands((1 + 2 * np.cos(np.arange(1, 16) * np.pi / 8)) / 3, 200)  # a ring of 16
    >>> bands.mu.round(2).tolist(), bands.modes.round(1).tolist()
    ([-0.33, 0.26, 0.92], [3.8, 7.2, 4.1])
    """
    values = np.sort(eigenvalues)
    groups = np.split(values, np.flatnonzero(np.diff(values) > 1e-9) + 1)
    if len(groups) <= BANDS:
        # No rule is needed. Spare vectors take half of a repeated eigenvalue's modes.
        while len(groups) < min(BANDS, len(values)):
            k = max(range(len(groups)), key=lambda k: len(groups[k]))
            groups[k : k + 1] = np.array_split(groups[k], 2)
        return Bands(np.array([group[0] for group in groups]), np.array([float(len(group)) for group in groups]))

    # The free nodes are those of the two-point Gauss rule for the weights times (mu - mu_min). Its Jacobi matrix
    # follows from the first three moments (Golub and Welsch 1969).
    decay, above = 1 - values + 1 / steps, values - values[0]
    weights = above / decay
    mean = np.average(values, weights=weights)
    variance, third = (np.average((values - mean) ** power, weights=weights) for power in (2, 3))
    nodes, vectors = np.linalg.eigh([[mean, variance**0.5], [variance**0.5, mean + third / variance]])
    modes = weights.sum() * vectors[0] ** 2 * (1 - nodes + 1 / steps) / (nodes - values[0])
    return Bands(np.array([values[0], *nodes]), np.array([len(values) - modes.sum(), *modes]))
