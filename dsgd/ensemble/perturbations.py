"""Random perturbations of the parameters: samples of N(0, Xi), cubature points, and keyed Gaussian noise.

Xi = (1/n) sum_j delta_j delta_j^T is the covariance of n replicas around their mean (Zhu et al. 2023, arXiv 2306.02913,
the weight diversity matrix). It has rank at most n - 1 and is never formed: everything works on the (n, d) deviations.
Cubatures: Stroud (1971), rules for the Gaussian weight of degree 3 (2r points) and 5 (2r^2 + 1 points) in rank r.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING

import numpy as np

from dsgd.ensemble.kernels import arithmetic
from dsgd.ensemble.rng import Key, Row, generator, normal, shared_normal_rows

if TYPE_CHECKING:
    from torch import Tensor

RANK_TOLERANCE = 1e-12  # eigenvalues of the Gram matrix below this share of the largest are rounding errors, in float64
ROUNDINGS = 10  # times n, in units of the precision: rounding errors in other dtypes


@dataclass(frozen=True)
class Cloud:
    """Deviations of n replicas from their mean, shape (n, d), as a Gaussian N(0, Xi) with Xi their covariance."""

    deviations: Tensor

    @cached_property
    def axes(self) -> Tensor:
        """Return rows C_k, shape (rank, d), with C^T C = Xi, from the eigenvectors of the n x n Gram matrix."""
        import torch

        n = self.deviations.shape[0]
        with arithmetic.unrounded_products():
            gram = self.deviations @ self.deviations.T / n
        values, vectors = self._eigenpairs(gram)  # may wait for other workers, so not under the block's lock
        rounding = max(RANK_TOLERANCE, ROUNDINGS * n * torch.finfo(values.dtype).eps)
        keep = values > rounding * values[-1].clamp(min=0)
        with arithmetic.unrounded_products():
            return vectors[:, keep].T @ self.deviations / math.sqrt(n)

    @property
    def size(self) -> int:
        """Return the number of standard normal coefficients for one sample."""
        return self.deviations.shape[0]

    @property
    def trace(self) -> Tensor:
        """Return Tr Xi, the squared consensus distance."""
        return self.deviations.square().sum() / self.deviations.shape[0]

    def coefficients(self, count: int, seed: int, *path: Key) -> Tensor:
        """Return keyed standard normal coefficients of `count` samples, (count, n), for `offsets`."""
        return normal((count, self.size), seed, *path)

    def offsets(self, coefficients: Tensor) -> Tensor:
        """Return samples z^T delta / sqrt(n) of N(0, Xi), shape (K, d), for standard normal coefficients (K, n)."""
        with arithmetic.unrounded_products():
            return coefficients.to(self.deviations) @ self.deviations / math.sqrt(self.deviations.shape[0])

    def cubature_offsets(self) -> Iterator[Tensor]:
        """Yield the two points (1, d) of the degree-3 rule on each of the `axes`; none if Xi is zero."""
        radius = math.sqrt(len(self.axes))
        return (axis[None] * (sign * radius) for sign in (1, -1) for axis in self.axes)

    def _eigenpairs(self, gram: Tensor) -> tuple[Tensor, Tensor]:
        import torch

        values, vectors = torch.linalg.eigh(gram)
        return values, vectors


def cloud(matrix: Tensor) -> Cloud:
    """Return the `Cloud` of the rows of `matrix` (n, d)."""
    return Cloud(matrix - matrix.mean(dim=0, keepdim=True))


@dataclass(frozen=True)
class Cubature:
    """Points and weights with E f(axes^T z) ~ sum_i weights_i f(points_i @ axes), z standard normal of dimension r.

    `points` (m, r), `weights` (m,); exact for polynomials up to `degree`.
    """

    points: Tensor
    weights: Tensor
    degree: int


def degree3(rank: int, like: Tensor) -> Cubature:
    """Return 2r equally weighted points +- sqrt(r) e_k, exact up to degree 3.

    The error is of fourth order in the scale.
    """
    import torch

    unit = torch.eye(rank, dtype=like.dtype, device=like.device) * math.sqrt(rank)
    return Cubature(torch.cat([unit, -unit]), unit.new_full((2 * rank,), 1 / (2 * rank)), 3)


def degree5(rank: int, like: Tensor) -> Cubature:
    """Return 2r^2 + 1 points, exact up to degree 5: the centre, +- a e_k, and b (+- e_k +- e_l).

    a = sqrt(r + 2), b = sqrt((r + 2) / 2); weights 2/(r+2), (4-r)/(2 (r+2)^2) (negative for r > 4), 1/(r+2)^2.
    """
    import torch

    unit = torch.eye(rank, dtype=like.dtype, device=like.device)
    a, b = math.sqrt(rank + 2), math.sqrt((rank + 2) / 2)
    k, m = torch.triu_indices(rank, rank, offset=1)
    plus, minus = unit[k] + unit[m], unit[k] - unit[m]
    points = torch.cat([unit.new_zeros(1, rank), a * unit, -a * unit, b * plus, -b * plus, b * minus, -b * minus])
    weights = torch.cat(
        [
            unit.new_full((1,), 2 / (rank + 2)),
            unit.new_full((2 * rank,), (4 - rank) / (2 * (rank + 2) ** 2)),
            unit.new_full((4 * len(k),), 1 / (rank + 2) ** 2),
        ]
    )
    return Cubature(points, weights, 5)


def rotation(rank: int, seed: int, like: Tensor) -> Tensor:
    """Return a keyed random rotation (rank, rank).

    It is uniform over the orthogonal group: Q of a Gaussian matrix, signs fixed by R. Rotated axes are also a square
    root of Xi, and a better one for a cubature. Along the principal axes the network is least typical (seven times the
    error at the natural scale of a digits run).
    """
    import torch

    q, r = torch.linalg.qr(normal((rank, rank), seed, "rotation"))
    return (q * r.diagonal().sign()).to(like)


def antithetic(coefficients: Tensor) -> Tensor:
    """Append the negatives to coefficients (K, r), giving (2K, r): all odd moments vanish exactly."""
    import torch

    return torch.cat([coefficients, -coefficients])


@dataclass(frozen=True)
class Noise:
    """The random numbers of a gradient method at one step, keyed by seed, step and replica.

    Args:
        step: The step's number.
        rows: The seed and the replica of each row.
        cloud: A function that returns the distribution N(0, Xi), where Xi is the replica covariance. It is None where
            that covariance is not available, as in `dsgd.wrap`.
        path: Further keys of every draw. They give another model, such as a twin, other random numbers than the
            replicas get.
    """

    step: int
    rows: tuple[Row, ...]
    cloud: Callable[[], Cloud] | None = None
    path: tuple[Key, ...] = ()

    def normal(self, matrix: Tensor, purpose: str, sample: int = 0) -> Tensor:
        """Return standard normal noise like `matrix` (rows, d).

        Args:
            matrix: A matrix with one row for each replica.
            purpose: The key of the draw; another purpose gives independent noise.
            sample: The number of the draw, if there are several.
        """
        return shared_normal_rows(matrix, self.rows, *self.path, purpose, self.step, sample)

    def coefficients(self, size: int, purpose: str, sample: int = 0) -> np.ndarray:
        """Return standard normal numbers (rows, size), the coefficients of one sample of N(0, Xi) per row.

        A replica's numbers do not depend on which replicas are in this process.
        """
        most = 1 + max(replica for _, replica in self.rows)
        draws = {
            seed: generator(seed, *self.path, purpose, self.step, sample).standard_normal((most, size))
            for seed in {seed for seed, _ in self.rows}
        }
        return np.stack([draws[seed][replica] for seed, replica in self.rows])
