"""Dissensus: He, Karimireddy & Jaggi 2022, arXiv 2202.01545."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from dsgd.gossip.attacks.attack import Forging, View, check_finite

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True)
class Dissensus(Forging):
    """Send each receiver what cancels the pull of its honest neighbours, so that the replicas never agree.

    - `attackers`: their number, which the seed draws, or a list of their nodes by index or name
    - `strength`: the paper's epsilon; at 1 plain gossip leaves the receiver where it is, above 1 it moves away
    - `own_shards`: true gives the attackers shards of the partition, which the honest nodes then lack
    """

    strength: float = 1.0

    def __post_init__(self) -> None:
        super().__post_init__()
        check_finite(strength=self.strength)

    def forge(self, view: View) -> Tensor:
        own = view.own
        pull = own.new_zeros(own.shape)
        for vector, weight in zip(view.vectors, view.weights, strict=True):
            if vector is not own:
                pull += (vector - own).mul_(weight)
        # Weights of both signs, as those of fdla, may sum to 0. No message then moves the receiver.
        return own - pull.mul_(self.strength / view.attackers_weight) if view.attackers_weight else own
