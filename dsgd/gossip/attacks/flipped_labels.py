"""Flipped labels, as in Karimireddy et al. 2022, arXiv 2006.09365: the attackers follow the algorithm on wrong data."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from dsgd.ensemble.kernels.criteria import IGNORED
from dsgd.gossip.attacks.attack import Attacking

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True)
class FlippedLabels(Attacking):
    """Train on the class C - 1 - y in place of y, and send the true result.

    Probabilities are reversed likewise. A position that does not count stays so.

    - `attackers`: their number, which the seed draws, or a list of their nodes by index or name
    """

    def relabel(self, y: Tensor, classes: int) -> Tensor:
        return y.flip(-1) if y.is_floating_point() else y.where(y == IGNORED, classes - 1 - y)
