"""OD-EquiDyn: one neighbour a step, with a rate of consensus that does not fall with the number of replicas.

Song, Li, Jin, Shi, Yan, Yin and Yuan 2022, "Communication-efficient topologies for decentralized learning with O(1)
consensus rate", arXiv 2210.07881. The shift is drawn from all n - 1; the paper also allows a sample of them.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from topologies.arguments import bad_value, finite_number, whole_number
from topologies.matrices import Identity, MixingMatrix, Permutation
from topologies.randomness import generator
from topologies.sizes import check_size


@dataclass(frozen=True)
class OdEquiDyn:
    """Mix with the replica at one random distance, the same for all and drawn anew each step: OD-EquiDyn.

    w_i <- (1 - c) w_i + c w_{i + a mod n}, with c = share (n - 1) / n and a uniform in 1..n-1. A step keeps on average
    1 - 2 share (1 - c) of the spread: less than half at the default, and 1 - 2 / n at share 1, which hardly mixes. Song
    et al. 2022, arXiv 2210.07881.

    - `share`: the strength of the mixing, which sets the neighbour's weight c
    - `seed`: the seed of the draws
    """

    n: int
    share: float = 0.5
    seed: int = 0

    def __post_init__(self) -> None:
        check_size("od_equidyn", self.n)
        for knob in ("n", "seed"):  # every format can write Python's numbers
            object.__setattr__(self, knob, whole_number(knob, getattr(self, knob)))
        object.__setattr__(self, "share", finite_number("share", self.share))
        if not 0 < self.share <= 1:
            raise bad_value("share", self.share, "a number in (0, 1]")

    @property
    def period(self) -> int | None:
        return 1 if self.n <= 2 else None

    def __call__(self, step: int) -> MixingMatrix:
        if self.n == 1:
            return Identity(1)
        a = generator(self.seed, "equidyn", step).integers(1, self.n)
        return Permutation((np.arange(self.n) + a) % self.n, self_weight=1 - self._c)

    def spread_kept(self) -> float:
        """Return the expected share of any spread that a step keeps."""
        return 0.0 if self.n == 1 else 1 - 2 * self.share * (1 - self._c)

    @property
    def _c(self) -> float:
        return self.share * (self.n - 1) / self.n
