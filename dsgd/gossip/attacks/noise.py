"""Gaussian noise in place of a message: Blanchard et al. 2017, arXiv 1703.02757."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from dsgd.errors import check_least
from dsgd.gossip.attacks.attack import Forging, View, check_finite

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True)
class Noise(Forging):
    """Send Gaussian noise. Each Byzantine node draws once per communication round, for all its neighbours.

    - `attackers`: their number, which the seed draws, or a list of their nodes by index or name
    - `deviation`: the standard deviation of each number
    - `centred`: add the noise to the mean of the honest vectors that the receiver has, not to 0
    - `own_shards`: true gives the attackers shards of the partition, which the honest nodes then lack
    """

    deviation: float = 1.0
    centred: bool = False

    by_neighbourhood = True

    def __post_init__(self) -> None:
        super().__post_init__()
        check_finite(deviation=self.deviation)
        check_least(self, deviation=0)

    def forge(self, view: View) -> Tensor:
        noise = self.deviation * view.normal()
        return view.mean + noise if self.centred else noise
