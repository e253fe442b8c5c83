"""The trimmed mean by coordinate: Yin et al. 2018, arXiv 1803.01498, here over each replica's neighbourhood."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from dsgd.gossip.aggregation.middle import mean_of_middle
from dsgd.gossip.aggregation.rule import check_attackers

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True)
class TrimmedMean:
    """For each number, the mean over a neighbourhood without its f largest and f smallest values, f = `attackers`.

    The replica's own vector is one of them, and the weights of W do not count. With at most f attackers among the
    neighbours, the result lies between the honest values.

    - `attackers`: f, the most Byzantine nodes among a node's neighbours that the rule withstands
    """

    attackers: int = 1

    by_coordinate = True

    def __post_init__(self) -> None:
        check_attackers(self.attackers)

    @property
    def least_messages(self) -> int:
        return 2 * self.attackers

    @property
    def least_degree(self) -> int:
        # With 2 f neighbours only the median is left: on a ring two plateaus then never mix.
        return 2 * self.attackers + 1

    def withstands(self, messages: int) -> int:
        return self.attackers

    def combine(self, own: Tensor, heard: Tensor, weights: Tensor) -> Tensor:
        return mean_of_middle([own, *heard], dropped=self.attackers)
