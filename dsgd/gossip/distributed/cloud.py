"""The Gaussian N(0, Xi) of replicas that are spread over workers, of which each holds a slice of the columns."""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from dsgd.ensemble.params import as_rows
from dsgd.ensemble.perturbations import Cloud
from dsgd.gossip.distributed.communicator import Distributed

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True)
class SlicedCloud(Cloud):
    """A `Cloud` whose `deviations` and `axes` are this worker's column slices; offsets have all `d` columns.

    Its methods communicate, so all workers must make the same calls in the same order.
    """

    workers: Distributed
    d: int

    @property
    def trace(self) -> Tensor:
        return self.workers.total(super().trace)

    def offsets(self, coefficients: Tensor) -> Tensor:
        """Return samples (K, d) for this worker's coefficients (K, n), at most one for each of its replicas."""
        own = coefficients.new_zeros(len(self.workers.rows), self.size)
        own[: len(coefficients)] = coefficients
        columns = super().offsets(self.workers.gather(as_rows(own)).matrix)
        return self.workers.to_rows(columns, self.workers.blocks, self.d)[: len(coefficients)]

    def cubature_offsets(self) -> Iterator[Tensor]:
        for axis in self.axes:
            offset = self.workers.to_rows(axis[None], [[0]] * len(self.workers.blocks), self.d)
            yield offset.mul_(math.sqrt(len(self.axes)))
            yield -offset

    def _eigenpairs(self, gram: Tensor) -> tuple[Tensor, Tensor]:
        # Signs of eigenvectors may differ between machines, and the slices would not match. All take the first's.
        values, vectors = super()._eigenpairs(self.workers.total(gram))
        return self.workers.total(values * self.workers.leads), self.workers.total(vectors * self.workers.leads)
