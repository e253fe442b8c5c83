"""Draw the subsets that metrics use, for data whose order is unknown."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dsgd.data_arrays.representatives import Labels, seeded_sample
from dsgd.metrics.metric import Split

if TYPE_CHECKING:
    from torch import Tensor


class UnshuffledSplit(Split):
    """Examples in any order, such as site after site, whose subsets are always drawn."""

    def head_of(self, shard: Tensor, count: int) -> Tensor:
        """Return a sample of the shard. Its indices key the draw, so that the errors of pooled shards cancel."""
        if count >= len(shard):
            return shard
        return shard[seeded_sample(len(shard), count, int(shard[0]), int(shard.sum()))]

    def _choose(self, y: Labels, count: int) -> Labels:
        return seeded_sample(len(y), count)

    def _like(self, x: Tensor, y: Tensor) -> Split:
        return UnshuffledSplit(x, y)
