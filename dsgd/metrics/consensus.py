"""Consensus distance: how far replicas are from their mean, and the mean from reference models on the same batches."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, ClassVar

from dsgd.ensemble import params as trees
from dsgd.gossip.shared_part import shared_part
from dsgd.metrics.metric import Snapshot, StackSnapshot, Values, check_every
from dsgd.metrics.peers import ALONE, Peers

if TYPE_CHECKING:
    from torch import Tensor

NUMBERS_AT_ONCE = 2**17  # they stay in the cache of a core
NUMBERS_AT_ONCE_ON_GPU = 2**20


@dataclass(frozen=True)
class Consensus:
    """Consensus distance of the replicas, and the distance of the averaged model from the twins.

    `trace_xi` = (1/n) sum |w_j - mean|^2, `consensus_distance` is its square root, and `TWIN_distance` = |mean - twin|.
    `replica_distances` are |w_j - mean| of every replica j. With local parameters, `shared_consensus_distance` is
    that of the others alone, which gossip draws together.

    - `every`: steps between measurements (0: only at the end; None: the run's `measure_every`)
    - `offsets`: add `TWIN_offset`, the vector mean - twin of d numbers, for averages over many runs with the same
      initial weights
    """

    by_workers: ClassVar[bool] = True

    every: int | None = None
    offsets: bool = False

    def __post_init__(self) -> None:
        check_every(self.every)

    def __call__(self, snapshot: Snapshot) -> Values:
        matrix, peers = snapshot.params.matrix, snapshot.peers
        centre = peers.mean(matrix)
        squares = peers.joined(squared_distances(matrix, centre if peers.communicator else None))
        mean = snapshot.params.like(centre.to(matrix.dtype))
        apart = {name: mean - twin for name, twin in snapshot.twins.items()}
        distances: Values = {f"{name}_distance": float(trees.norm(offset)) for name, offset in apart.items()}
        if self.offsets:
            distances |= {f"{name}_offset": offset.matrix[0].tolist() for name, offset in apart.items()}
        if part := shared_part(snapshot.params.layout, snapshot.local_parameters):
            pairs = zip(part.columns(matrix, local=False), part.columns(centre, local=False), strict=True)
            each = [squared_distances(own, at if peers.communicator else None) for own, at in pairs if own.shape[1]]
            distances["shared_consensus_distance"] = float(peers.joined(sum(each[1:], each[0])).mean()) ** 0.5
        return _columns(squares[None])[0] | distances

    def of_stack(self, stack: StackSnapshot) -> list[Values]:
        """Return the columns of each run."""
        return _columns(squared_distances(stack.params))


def _columns(squares: Tensor) -> list[Values]:
    """Return each run's columns, given the squared distances (runs, n) of its replicas from their mean."""
    runs = zip(squares.mean(dim=1).tolist(), squares.sqrt().tolist(), strict=True)
    return [{"consensus_distance": trace**0.5, "trace_xi": trace, "replica_distances": each} for trace, each in runs]


def squared_distances(matrix: Tensor, mean: Tensor | None = None) -> Tensor:
    """Return |w_j - mean|^2 of every row j, float64 of shape (..., n), without a copy of the matrix (..., n, d).

    The `mean` (..., 1, d) is that of the rows, unless it is given.
    """
    import torch

    n, d = matrix.shape[-2:]
    total = matrix.new_zeros(matrix.shape[:-1], dtype=torch.float64)
    width = max(1, (NUMBERS_AT_ONCE_ON_GPU if matrix.is_cuda else NUMBERS_AT_ONCE) // n)
    for start in range(0, d, width):
        block = matrix[..., start : start + width].to(torch.float64, copy=True)
        block -= block.mean(dim=-2, keepdim=True) if mean is None else mean[..., start : start + width]
        total += block.mul_(block).sum(dim=-1)
    return total


def equal_up_to_rounding(matrix: Tensor, peers: Peers = ALONE) -> bool:
    """True if the rows, with those of the `peers`, are equal within the rounding error of their dtype."""
    import torch

    mean = peers.mean(matrix) if peers.communicator else None
    trace = float(peers.joined(squared_distances(matrix, mean)).mean())
    # Where the answer is close, every row is as long as the mean. The square may be beyond float32.
    length = float(peers.agreed((matrix[0] if mean is None else mean).double().norm()))
    return bool(trace**0.5 <= 4 * torch.finfo(matrix.dtype).eps * length)
