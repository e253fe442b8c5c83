"""CS+, the clipped sum: Gaucher, Dieuleveut & Hendrikx, ICML 2025, arXiv 2410.10418.

The paper's step size times its edge weights are the entries of W here. Its rank is a sum of weights, whose rounding
decides between two radii; here it is a count of neighbours. Both agree where all edges weigh the same.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from dsgd.gossip.aggregation.clipping import differences, plus_clipped
from dsgd.gossip.aggregation.rule import check_attackers

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True)
class CsPlus:
    """Clipped gossip whose radius is the (2 f + 1)-th longest difference to a neighbour, f = `attackers`.

    With 2 f neighbours the radius would be 0.

    - `attackers`: f, the most Byzantine nodes among a node's neighbours that the rule withstands
    """

    attackers: int = 1

    def __post_init__(self) -> None:
        check_attackers(self.attackers)

    @property
    def least_messages(self) -> int:
        return 2 * self.attackers + 1

    def withstands(self, messages: int) -> int:
        return self.attackers

    def combine(self, own: Tensor, heard: Tensor, weights: Tensor) -> Tensor:
        z = differences(own, heard)
        radius = z.lengths.sort(dim=0, descending=True).values[2 * self.attackers]
        return plus_clipped(own, z, weights, radius)
