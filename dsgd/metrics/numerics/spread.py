"""Points around the replicas' mean in float64, built when they are needed from the replicas as they are stored."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING

import numpy as np

from dsgd.ensemble.rng import Key, generator

if TYPE_CHECKING:
    from torch import Tensor

NUMBERS_AT_ONCE = 2**20  # of the replicas in float64


@dataclass(frozen=True)
class Spread:
    """The replicas `matrix` (n, d) as their mean w and deviations delta_j, without a second matrix of that size.

    A point is given by n coefficients c, as w + sum_j c_j delta_j. For standard normal z, c = z / sqrt(n) gives a
    sample of N(w, Xi).
    """

    matrix: Tensor

    @cached_property
    def centre(self) -> Tensor:
        """Return the mean w, shape (d,)."""
        import torch

        return torch.cat([self.matrix[:, part].double().mean(dim=0) for part in self._columns()])

    @cached_property
    def gram(self) -> Tensor:
        """Return the inner products of the deviations, shape (n, n)."""
        blocks = (self._deviations(part) for part in self._columns())
        return sum((block @ block.T for block in blocks), self.centre.new_zeros(()))

    def offsets(self, coefficients: Tensor) -> Tensor:
        """Return sum_j c_j delta_j for each row c of the coefficients (k, n), shape (k, d)."""
        found, coefficients = self.centre.new_empty(len(coefficients), len(self.centre)), coefficients.to(self.centre)
        for part in self._columns():
            found[:, part] = coefficients @ self._deviations(part)
        return found

    def points(self, coefficients: Tensor) -> Tensor:
        """Return w + sum_j c_j delta_j for each row c of the coefficients (k, n), shape (k, d)."""
        return self.offsets(coefficients).add_(self.centre)

    def _deviations(self, part: slice) -> Tensor:
        return self.matrix[:, part] - self.centre[part]

    def _columns(self) -> Iterator[slice]:
        width = max(1, NUMBERS_AT_ONCE // len(self.matrix))
        return (slice(start, start + width) for start in range(0, self.matrix.shape[1], width))


def directions(n: int, count: int, seed: int, *path: Key) -> Tensor:
    """Return `count` < n orthonormal rows (count, n) with the sum 0, uniform over all such rows.

    The deviations sum to 0, so n - 1 such rows span all coefficients that matter.
    """
    import torch

    draws = generator(seed, *path).standard_normal((n, count))
    q, r = np.linalg.qr(draws - draws.mean(axis=0))
    return torch.from_numpy((q * np.sign(r.diagonal())).T)
