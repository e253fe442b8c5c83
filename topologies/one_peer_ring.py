"""The ring's two perfect matchings in turn.

Wang & Johansson 2026 (DSGD-AC), arXiv 2602.02899: the topology `ring` of their code, WangZesen/decent-sam-grc.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import cos, pi

import numpy as np

from topologies.matrices import Identity, MixingMatrix, Permutation
from topologies.sizes import check_size


@dataclass(frozen=True)
class OnePeerRing:
    """Average with one neighbour of the ring per step, on either side in turn; n must be even.

    Even steps pair (0, 1), (2, 3), ..., and odd steps (1, 2), ..., (n - 1, 0). These alternating matchings are the ring
    of DSGD-AC: Wang & Johansson 2026, arXiv 2602.02899.
    """

    n: int

    def __post_init__(self) -> None:
        check_size("one_peer_ring", self.n, "an even number", lambda n: n == 1 or n % 2 == 0)
        object.__setattr__(self, "n", int(self.n))  # every format can write Python's integers

    @property
    def period(self) -> int:
        return 2 if self.n > 2 else 1

    def __call__(self, step: int) -> MixingMatrix:
        if self.n == 1:
            return Identity(1)
        replicas = np.arange(self.n)
        side = np.where(replicas % 2 == step % 2, 1, -1)
        return Permutation((replicas + side) % self.n)

    def spread_kept(self) -> float:
        """Return the contraction factor per step, for the worst start of a period: cos(2 pi / n)."""
        return cos(2 * pi / self.n) if self.n > 4 else 0.0
