"""A little is enough: Baruch et al. 2019, arXiv 1902.06156.

The paper derives z from the numbers of nodes and attackers. Here it is a parameter, as in the library byzfl.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from dsgd.gossip.attacks.attack import Forging, View, check_finite

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True)
class LittleIsEnough(Forging):
    """Send the honest mean plus z standard deviations in each coordinate, which hides among the honest vectors.

    Both are those of the m honest vectors that the receiver has, with the divisor m - 1. One vector has no deviation.

    - `attackers`: their number, which the seed draws, or a list of their nodes by index or name
    - `z`: the number of standard deviations
    - `own_shards`: true gives the attackers shards of the partition, which the honest nodes then lack
    """

    z: float = 1.5

    by_neighbourhood = True

    def __post_init__(self) -> None:
        super().__post_init__()
        check_finite(z=self.z)

    def forge(self, view: View) -> Tensor:
        mean = view.mean
        squares = mean.new_zeros(mean.shape)
        for vector in view.vectors:
            squares += (vector - mean).square_()
        deviation = squares.div_(max(1, len(view.vectors) - 1)).sqrt_()
        return mean + self.z * deviation
