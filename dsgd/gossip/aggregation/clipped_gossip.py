"""Clipped gossip: He, Karimireddy & Jaggi 2022, arXiv 2202.01545.

The paper also derives a radius for each node and step from the honest neighbours. Here the radius is one number;
`cs_plus` finds its own.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from dsgd.errors import bad_value
from dsgd.gossip.aggregation.clipping import differences, plus_clipped

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True)
class ClippedGossip:
    """w_i <- w_i + sum_j W_ij clip(w_j - w_i, radius): a neighbour moves a replica by at most W_ij radius.

    On a symmetric W it keeps the mean of the replicas. Take a radius near the distance between honest neighbours.

    - `radius`: the length to which the difference to each neighbour is clipped
    """

    radius: float = 1.0

    def __post_init__(self) -> None:
        if not 0 < self.radius < float("inf"):
            raise bad_value("radius", self.radius, "a number greater than 0 and finite")

    def combine(self, own: Tensor, heard: Tensor, weights: Tensor) -> Tensor:
        return plus_clipped(own, differences(own, heard), weights, self.radius)
