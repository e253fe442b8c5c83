"""Sign flip, and with a scale the inner-product attack of Xie et al. 2019, arXiv 1903.03936.

The paper attacks a server that averages gradients. Here each receiver is that server, for whatever the algorithm sends.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from dsgd.gossip.attacks.attack import Forging, View, check_finite

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True)
class SignFlip(Forging):
    """Send the negative mean of the honest vectors that the receiver has, times a scale.

    - `attackers`: their number, which the seed draws, or a list of their nodes by index or name
    - `scale`: 1 flips the sign; any other is the inner-product attack
    - `own_shards`: true gives the attackers shards of the partition, which the honest nodes then lack
    """

    scale: float = 1.0

    by_neighbourhood = True

    def __post_init__(self) -> None:
        super().__post_init__()
        check_finite(scale=self.scale)

    def forge(self, view: View) -> Tensor:
        return -self.scale * view.mean
