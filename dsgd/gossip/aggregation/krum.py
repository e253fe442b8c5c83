"""Krum: Blanchard et al. 2017, arXiv 1703.02757, here over each replica's neighbourhood."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

from dsgd.errors import bad_value
from dsgd.gossip.aggregation.rule import check_attackers

if TYPE_CHECKING:
    from torch import Tensor

PIECE = 2**14  # columns at a time: the vectors stay in the cache, and no sum in float32 gets long
LEFT_OUT = {"paper": 2, "byzfl": 1}


@dataclass(frozen=True)
class Krum:
    """The one vector of a neighbourhood with the least sum of squared distances to its m - f - 2 nearest others.

    m counts the replica's own vector, which wins a tie, and f = `attackers`. The weights of W do not count.

    - `attackers`: f, the most Byzantine nodes among a node's neighbours that the rule withstands
    - `nearest`: the sum is over m - f - 2 others (paper), or over m - f - 1 as in the library ByzFL (byzfl)
    """

    attackers: int = 1
    nearest: Literal["paper", "byzfl"] = "paper"

    def __post_init__(self) -> None:
        check_attackers(self.attackers)
        if self.nearest not in LEFT_OUT:
            raise bad_value("nearest", self.nearest, " or ".join(LEFT_OUT))

    @property
    def least_messages(self) -> int:
        return 2 * self.attackers + 2

    def withstands(self, messages: int) -> int:
        return self.attackers

    def others(self, m: int) -> int:
        """Return the number of nearest others that count among m vectors."""
        return m - self.attackers - LEFT_OUT[self.nearest]

    def combine(self, own: Tensor, heard: Tensor, weights: Tensor) -> Tensor:
        import torch

        vectors = torch.cat([own[None], heard])
        # The first of the sorted distances is a vector's own. One that overflows is infinite, and rightly the last.
        scores = _squared_distances(vectors).sort(dim=1).values[:, 1 : 1 + self.others(len(vectors))].sum(dim=1)
        return vectors[scores.argmin(dim=0), torch.arange(len(own), device=own.device)]


def _squared_distances(vectors: Tensor) -> Tensor:
    """Return those (m, m, rows) of `vectors` (m, rows, d) in float64, from differences: inner products would cancel."""
    import torch

    m, rows, d = vectors.shape
    found = vectors.new_zeros(m, m, rows, dtype=torch.float64)
    for piece in vectors.split(d if vectors.is_cuda else PIECE, dim=2):
        for a in range(m - 1):
            found[a, a + 1 :] += (piece[a + 1 :] - piece[a]).square_().sum(dim=2)
    return found + found.transpose(0, 1)
