"""Points around the replicas' mean in float64, built when they are needed from the replicas as they are stored."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from typing import TYPE_CHECKING

import numpy as np

from dsgd.ensemble.rng import Key, generator
from dsgd.metrics.peers import ALONE, Peers, collective_property

if TYPE_CHECKING:
    import torch
    from torch import Tensor

NUMBERS_AT_ONCE = 2**20  # of the replicas in float64


@dataclass(frozen=True)
class Spread:
    """The replicas `matrix` (n, d) as their mean w and deviations delta_j, without a second matrix of that size.

    A point is given by n coefficients c, as w + sum_j c_j delta_j. For standard normal z, c = z / sqrt(n) gives a
    sample of N(w, Xi).

    With `peers`, `matrix` has one worker's rows, and all workers make the same calls. Each holds a column slice
    (n, width) of the counted replicas, which is as large as its own rows. In one process that slice is `matrix` itself.
    """

    matrix: Tensor
    peers: Peers = ALONE

    @property
    def n(self) -> int:
        """Return the number of replicas that count."""
        return len(self.peers.counted or self.matrix)

    @collective_property
    def centre(self) -> Tensor:
        """Return the mean w, shape (d,)."""
        import torch

        if self.peers.communicator:
            return self.peers.mean(self.matrix)[0]
        return torch.cat([self.matrix[:, part].double().mean(dim=0) for part in self._parts()])

    @collective_property
    def gram(self) -> Tensor:
        """Return the inner products of the deviations, shape (n, n)."""
        return self.peers.total(sum((block @ block.T for _, block in self._deviations()), self.centre.new_zeros(())))

    def lengths(self) -> Tensor:
        """Return the length of each deviation, shape (n,)."""
        squares = (block.square_().sum(dim=1) for _, block in self._deviations())
        return self.peers.total(sum(squares, self.centre.new_zeros(()))).sqrt()

    def along(self, vectors: Tensor) -> Tensor:
        """Return the inner products (n, k) of the deviations with vectors (k, d) that every worker has."""
        own = self.peers.column_slice(vectors)
        products = (block @ own[:, part].T.to(block) for part, block in self._deviations())
        return self.peers.total(sum(products, self.centre.new_zeros(())))

    def own_rows(self, block: int) -> Iterator[tuple[slice, Tensor]]:
        """Yield this worker's counted replicas, at most `block` at a time: their indices among the n, and a view."""
        workers, rows = self.peers.communicator, np.array(self.peers.here(len(self.matrix)), dtype=int)
        indices = np.searchsorted(self.peers.counted, np.array(workers.rows)[rows]) if workers else rows
        gaps = np.flatnonzero((np.diff(rows) != 1) | (np.diff(indices) != 1)) + 1
        for low, high in pairwise([0, *gaps, len(rows)]):
            for start in range(low, high, block):
                index, row, count = int(indices[start]), int(rows[start]), int(min(block, high - start))
                yield slice(index, index + count), self.matrix[row : row + count]

    def offsets(self, coefficients: Tensor) -> Tensor:
        """Return the column slice of sum_j c_j delta_j for each row c of the coefficients (k, n), shape (k, width)."""
        coefficients = coefficients.to(self.centre)
        found = self.centre.new_empty(len(coefficients), self._columns.shape[1])
        for part, block in self._deviations():
            found[:, part] = coefficients @ block
        return found

    def points(self, coefficients: Tensor, block: int, dtype: torch.dtype) -> Iterator[tuple[slice, Tensor]]:
        """Divide the points w + sum_j c_j delta_j among the workers, for the rows c of the coefficients (k, n).

        Yield this worker's, at most `block` at a time: their indices among the k, and the points (count, d). Every
        worker must exhaust the iterator, since the others need its columns also in a round that leaves it no point.
        """
        peers, workers = self.peers, self.peers.communicator
        for start in range(0, len(coefficients), block * peers.size):
            some = coefficients[start : start + block * peers.size]
            takers = [own.tolist() for own in np.array_split(np.arange(len(some)), peers.size)]
            points = self.offsets(some).add_(peers.column_slice(self.centre)).to(dtype)
            if workers:
                workers.await_all()  # the gradients of the last round may have outlasted the transport's timeout
                points = workers.to_rows(points, takers, len(self.centre))
            if own := takers[peers.rank]:
                yield slice(start + own[0], start + own[-1] + 1), points

    @collective_property
    def _columns(self) -> Tensor:
        if (workers := self.peers.communicator) is None:
            return self.matrix
        workers.await_all()
        # A coefficient of 0 would not remove a replica that is NaN.
        return workers.to_columns(self.matrix)[list(self.peers.counted)]

    def _deviations(self) -> Iterator[tuple[slice, Tensor]]:
        """Yield the deviations in parts of the column slice, each a new tensor."""
        centre = self.peers.column_slice(self.centre)
        return ((part, self._columns[:, part] - centre[part]) for part in self._parts())

    def _parts(self) -> Iterator[slice]:
        width = max(1, NUMBERS_AT_ONCE // self.n)
        return (slice(start, start + width) for start in range(0, self._columns.shape[1], width))


def directions(n: int, count: int, seed: int, *path: Key) -> Tensor:
    """Return `count` < n orthonormal rows (count, n) with the sum 0, uniform over all such rows.

    The deviations sum to 0, so n - 1 such rows span all coefficients that matter.
    """
    import torch

    draws = generator(seed, *path).standard_normal((n, count))
    q, r = np.linalg.qr(draws - draws.mean(axis=0))
    return torch.from_numpy((q * np.sign(r.diagonal())).T)
