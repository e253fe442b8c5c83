"""Decor: differential privacy for all data of a node, by noise that cancels between neighbours.

Source: Allouah et al. 2024, arXiv 2405.01031. Across replicas the noise has the covariance R = s^2 I + c^2 L, where L
is the graph's unweighted Laplacian. Replacing node i's data moves its gradient by at most 2 C. So a step is a Gaussian
mechanism with the noise multiplier 1 / (2 C sqrt(max_i inv(R)_ii)).
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cached_property, reduce
from typing import TYPE_CHECKING, ClassVar, Literal

import numpy as np

from dsgd.ensemble.objective import Batch, Objective
from dsgd.ensemble.params import Params
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import Memory, When
from dsgd.errors import bad_value
from dsgd.gradients.accountant import calibrate, largest_epsilon
from dsgd.gradients.gradient import Estimate, check_choice
from dsgd.gradients.private import Private, refusing_rewrites

if TYPE_CHECKING:
    from torch import Tensor

ThreatModel = Literal["eavesdropper", "curious_node", "central"]


@dataclass(frozen=True)
class Decor(Private):
    """Decor: node-level differential privacy, with correlated noise that cancels between neighbours.

    g_i = clip(grad L_B(w_i), C) + s z_i + c (sum of z_ij over neighbours j), with z_ji = -z_ij. It adds the column
    `epsilon`, and needs disjoint shards. dsgd simulates privacy and gives none: the seed reveals the noise.

    - `max_grad_norm`: C, the largest norm of a replica's gradient
    - `noise_std`: s, the standard deviation of the independent noise per coordinate; C unless `epsilon` is given
    - `edge_noise_std`: c, that of each edge's noise; by default twice s, and 0 gives local differential privacy
    - `epsilon`: the target at the end of the run, from which dsgd computes `noise_std`
    - `delta`: the delta of (epsilon, delta)-differential privacy
    - `threat_model`: an eavesdropper reads all messages; a curious_node also knows the noise of its own edges; with
      central only the mean gradient of algorithm=centralized is seen, and there is no edge noise
    """

    cost: ClassVar[str] = "1"

    max_grad_norm: float = 1.0
    noise_std: float | None = None
    edge_noise_std: float | None = None
    epsilon: float | None = None
    delta: float = 1e-5
    threat_model: ThreatModel = "eavesdropper"

    def __post_init__(self) -> None:
        self._check(noise_std=self.noise_std, edge_noise_std=self.edge_noise_std)
        check_choice("threat_model", self.threat_model, ThreatModel)
        if self.threat_model == "central" and self.edge_noise_std:
            raise bad_value("edge_noise_std", self.edge_noise_std, "none with threat_model=central, where it cancels")


@dataclass(frozen=True, eq=False)
class DecorMechanism:
    """Decor in a run.

    Args:
        settings: The user's parameters.
        n: The number of nodes.
        edges: The pairs of nodes that share noise, (edges, 2).
        gradients: Returns how many gradients each replica has taken after so many steps, (n,).
        steps: The length of the run.
    """

    settings: Decor
    n: int
    edges: np.ndarray
    gradients: Callable[[int], np.ndarray]
    steps: int

    def init(self, p: Params) -> Memory:
        return {}

    def estimate(self, objective: Objective, p: Params, noise: Noise, memory: Memory, at: When) -> Estimate:
        assert isinstance(objective, Batch)
        # A centralized run scales a replica's loss by the tokens of all replicas, which would leak the others' data.
        with refusing_rewrites(objective, p):
            loss, grads = replace(objective, scale=None).loss_and_grad(p)
        # In parts: on a CPU, torch's norm of millions of float32 numbers is too small, so the clipping would exceed C.
        norms = reduce(lambda a, b: (a**2 + b**2).sqrt(), (x.norm(dim=1) for x in grads.matrix.split(2**18, dim=1)))
        grads.matrix.mul_((self.settings.max_grad_norm / (norms + 1e-6)).clamp(max=1)[:, None])
        grads.matrix.add_(noise.normal(p.matrix, "privacy").mul_(self.calibration[0]))
        self._add_edge_noise(grads.matrix, noise)
        return Estimate(loss, grads, memory)

    def _add_edge_noise(self, grads: Tensor, noise: Noise) -> None:
        """Add each edge's noise to one end, and subtract it from the other. Both draw it, so no message is needed."""
        rows = {replica: row for (_, replica), row in zip(noise.rows, grads, strict=True)}
        numbers = np.flatnonzero(np.isin(self.edges, [*rows]).any(axis=1)).tolist()
        seed, std = noise.rows[0][0], self._edge_std(self.calibration[0])
        # Blocks bound the memory. A row adds its edges in the same order on every backend.
        for start in range(0, len(numbers), len(rows)):
            block = numbers[start : start + len(rows)]
            by_edge = replace(noise, rows=tuple((seed, number) for number in block))
            drawn = by_edge.normal(grads[: len(block)], "edge noise").mul_(std)
            for (i, j), z in zip(self.edges[block].tolist(), drawn, strict=True):
                if i in rows:
                    rows[i].add_(z)
                if j in rows:
                    rows[j].sub_(z)

    def _edge_std(self, std: float) -> float:
        return 2 * std if self.settings.edge_noise_std is None else self.settings.edge_noise_std

    @cached_property
    def calibration(self) -> tuple[float, float]:
        """Return s, and the noise multiplier of the Gaussian mechanism that a step amounts to."""
        settings, limit, spectra = self.settings, self.settings.max_grad_norm, self._spectra()

        def multiplier(s: float) -> float:
            if not s:
                return 0.0
            ratio = self._edge_std(s) / s
            worst = max((squares @ (1 / (1 + ratio**2 * values))).max() for values, squares in spectra)
            return s / (2 * limit * math.sqrt(worst))

        std = limit if settings.noise_std is None else settings.noise_std
        if settings.epsilon:
            std = calibrate(lambda s: self._epsilon(multiplier(s), self.steps), settings.epsilon, limit)
        return std, multiplier(std)

    def _spectra(self) -> list[tuple[np.ndarray, np.ndarray]]:
        """Return eigenvalues and squared eigenvectors of the Laplacian of each graph that an adversary may face."""
        if not len(self.edges):  # it sees a node's own gradient, or only the sum of n
            return [(np.zeros(1), np.array([[1 / self.n if self.settings.threat_model == "central" else 1.0]]))]
        adjacency, (i, j) = np.zeros((self.n, self.n)), self.edges.T
        adjacency[i, j] = adjacency[j, i] = 1
        spectra = []
        # A curious node subtracts the noise of its own edges, which deletes it from the graph.
        for curious in range(self.n) if self.settings.threat_model == "curious_node" else [-1]:
            others = np.arange(self.n) != curious
            graph = adjacency[others][:, others]
            values, vectors = np.linalg.eigh(np.diag(graph.sum(axis=1)) - graph)
            spectra.append((np.where(values < 1e-9, 0, values), vectors**2))  # a large c would magnify rounding
        return spectra

    def _epsilon(self, multiplier: float, step: int) -> float:
        return largest_epsilon(multiplier, np.ones(self.n), self.gradients(step), self.settings.delta)

    def columns(self, step: int) -> dict[str, float]:
        """Return the epsilon after so many steps, and the noise if dsgd has chosen it."""
        std, multiplier = self.calibration
        return {"epsilon": self._epsilon(multiplier, step), **({"noise_std": std} if self.settings.epsilon else {})}
