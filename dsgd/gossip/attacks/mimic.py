"""Mimic: Karimireddy et al. 2022, arXiv 2006.09365.

The paper searches for the replica whose copies harm most. Here it is a parameter, as in the library byzfl.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from dsgd.errors import check_least
from dsgd.gossip.attacks.attack import Forging, View

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True)
class Mimic(Forging):
    """Send a copy of one honest vector, so that its replica's data weigh too much.

    - `attackers`: their number, which the seed draws, or a list of their nodes by index or name
    - `target`: the node that is copied. For a receiver that does not hear it, the next honest one by number that it
      hears is copied; after the last node comes node 0
    - `own_shards`: true gives the attackers shards of the partition, which the honest nodes then lack
    """

    target: int = 0

    by_neighbourhood = True

    def __post_init__(self) -> None:
        super().__post_init__()
        check_least(self, target=0)

    def forge(self, view: View) -> Tensor:
        return view.vectors[next((place for place, node in enumerate(view.honest) if node >= self.target), 0)]
