"""Draw the subsets that metrics use, for data whose order is unknown."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dsgd.data.representatives import Labels, seeded_sample
from dsgd.metrics.metric import Split

if TYPE_CHECKING:
    from torch import Tensor


class UnshuffledSplit(Split):
    """Examples in any order, such as site after site, whose subsets are always drawn."""

    def _choose(self, y: Labels, count: int) -> Labels:
        return seeded_sample(len(y), count)

    def _like(self, x: Tensor, y: Tensor) -> Split:
        return UnshuffledSplit(x, y)
