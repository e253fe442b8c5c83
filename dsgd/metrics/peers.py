"""The workers that share a measurement: each evaluates its own replicas, and they exchange numbers."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.params import Layout, Params
from dsgd.ensemble.transfers import column_blocks

if TYPE_CHECKING:
    from torch import Tensor

    from dsgd.gossip import Distributed

MULTIPLIER = 0x2545F4914F6CDD1D  # of xorshift64* (Vigna, 2016)
NUMBERS_AT_ONCE, FEW_COLUMNS = 2**20, 1024


class collective_property[T](cached_property[T]):
    """A cached property that communicates, so all workers must first read it together."""


@dataclass(frozen=True)
class Peers:
    """All workers call the same methods in the same order. Without a `communicator` all replicas are here.

    `counted` are the numbers of all honest replicas that are neither in quarantine nor gone, ascending. `shards`
    are the indices of their training examples, if they have shards.
    """

    communicator: Distributed | None = None
    counted: tuple[int, ...] = ()
    shards: tuple[Tensor, ...] | None = field(default=None, compare=False, repr=False)

    @property
    def rank(self) -> int:
        """Return the number of this worker."""
        return self.communicator.transport.me if self.communicator else 0

    @property
    def size(self) -> int:
        """Return the number of workers."""
        return self.communicator.transport.size if self.communicator else 1

    def here(self, rows: int) -> list[int]:
        """Return which of this worker's `rows` rows are counted. The others may hold anything, also NaN."""
        if self.communicator is None:
            return list(range(rows))
        counted = {*self.counted}
        return [row for row, replica in enumerate(self.communicator.rows) if replica in counted]

    def places(self, rows: int) -> list[int]:
        """Return the position among the counted replicas of each of this worker's rows, or else 0."""
        if self.communicator is None:
            return list(range(rows))
        places = {replica: place for place, replica in enumerate(self.counted)}
        return [places.get(replica, 0) for replica in self.communicator.rows]

    def joined(self, rows: Tensor) -> Tensor:
        """Return the values (n, ...) of all counted replicas, given those (rows, ...) of the replicas here."""
        if self.communicator is None:
            return rows
        self.communicator.await_all()
        own = Params(rows.reshape(len(rows), -1), Layout(("rows",), (tuple(rows.shape[1:]),)))
        return self.communicator.gather(own)["rows"][list(self.counted)]

    def total(self, tensor: Tensor) -> Tensor:
        """Return the sum over all workers."""
        if self.communicator is None:
            return tensor
        self.communicator.await_all()
        return self.communicator.total(tensor)

    def mean(self, rows: Tensor, wide: bool = True) -> Tensor:
        """Return the mean (1, d) over all counted replicas of `rows` (rows, d).

        Between workers it is in float64 if `wide`, as deviations from it need. That doubles the bytes of float32.
        """
        import torch

        if self.communicator is None:
            return rows.mean(dim=0, keepdim=True)
        here, dtype = self.here(len(rows)), torch.float64 if wide else rows.dtype
        if self.all_equal(rows, here):  # as in a centralized run
            return rows[here[0]][None].to(dtype, copy=True)
        sums = rows.new_empty(1, rows.shape[1], dtype=dtype)
        for part in column_blocks(len(rows), rows):
            sums[0, part] = rows[here, part].sum(0, dtype=torch.float64)
        return self.total(sums).div_(len(self.counted))

    def all_equal(self, rows: Tensor, counted: Sequence[int] = (0,)) -> bool:
        """Return True if the `counted` rows of all workers have the same bits. Only checksums are sent."""
        import torch

        if rows.shape[1] > FEW_COLUMNS and not self.all_equal(rows[:, -FEW_COLUMNS:], counted):
            return False  # as is usual, at little cost

        checksums = _checksums(rows)[list(counted)]
        extremes = checksums.new_zeros(self.size, 2)
        # A worker without rows does not know the common one.
        extremes[self.rank] = torch.stack(checksums.aminmax()) if counted else checksums.new_tensor([0, 1])
        return len({*self.total(extremes).flatten().tolist()}) == 1

    def first(self, rows: Tensor) -> Tensor:
        """Return the row (1, d) of the first counted replica, given the rows here."""
        if self.communicator is None:
            return rows[:1]
        own = [row for row, replica in enumerate(self.communicator.rows) if replica == self.counted[0]]
        return self.total(rows[own].sum(dim=0, keepdim=True))

    def agreed(self, tensor: Tensor) -> Tensor:
        """Return the first worker's version of a tensor that all have computed, each with its own rounding."""
        return self.total(tensor.new_zeros(tensor.shape) if self.rank else tensor)

    def common(self, row: Tensor) -> Tensor:
        """Return `agreed(row)` for a long row (1, d) that is mostly the same in all workers, and then is not sent."""
        if self.communicator is None or self.all_equal(row):
            return row
        return self.agreed(row)

    def column_slice(self, vectors: Tensor) -> Tensor:
        """Return this worker's columns (..., width) of vectors (..., d), as `Distributed.to_columns` divides them."""
        import torch

        if self.communicator is None:
            return vectors
        width = -(-vectors.shape[-1] // self.size)
        own = vectors[..., self.rank * width : (self.rank + 1) * width]
        return torch.nn.functional.pad(own, (0, width - own.shape[-1]))  # a copy, so the vectors can be freed

    def norm(self, columns: Tensor) -> float:
        """Return the length of the vector of which each worker has a column slice (width,)."""
        return float(self.total(columns @ columns).sqrt())

    def share(self, parts: range) -> range:
        """Return this worker's share of a work that any of them could do."""
        return parts[self.size - 1 - self.rank :: self.size]  # the last workers have the fewest replicas


ALONE = Peers()


def _checksums(rows: Tensor) -> Tensor:
    """Return a checksum in int64 of the bits of each row. The arithmetic wraps around, so no device rounds it."""
    import torch

    bits = rows.view({2: torch.int16, 4: torch.int32, 8: torch.int64}[rows.element_size()])
    sums = rows.new_zeros(len(rows), dtype=torch.int64)
    for start in range(0, rows.shape[1], width := max(1, NUMBERS_AT_ONCE // len(rows))):
        block = bits[:, start : start + width].long()
        columns = torch.arange(start, start + block.shape[1], device=rows.device)
        mixed = (block + columns * MULTIPLIER) * MULTIPLIER
        sums += ((mixed ^ (mixed >> 32)) * MULTIPLIER).sum(dim=1)
    return sums


def by_workers(metric: Any) -> bool:
    """True if all workers measure it together. A subclass does not inherit that: it may read all replicas."""
    return "by_workers" in vars(type(metric)) and bool(metric.by_workers)
