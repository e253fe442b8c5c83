"""SPARTA: after each update the replicas mix a few of their numbers, the same random ones in all of them.

Beton et al. 2025, "Improving the Efficiency of Distributed Training using Sparse Parameter Averaging". Their code
(exo-explore/gym) draws each number by itself, and one node sends its mask to the others. Here every replica draws the
mask from the run's seed, so that no index travels. Its size is fixed, so that all messages are equally long.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

import numpy as np

from dsgd.algorithms.algorithm import Facts, Step
from dsgd.algorithms.needs import Needs
from dsgd.algorithms.orders import Memoryless
from dsgd.ensemble.params import as_rows
from dsgd.ensemble.rng import Row, generator
from dsgd.ensemble.state import State
from dsgd.ensemble.transfers import to_device
from dsgd.errors import bad_value

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True)
class Sparta(Memoryless):
    """SPARTA: update the parameters, then mix a random fraction of them, the same in all replicas.

        in each step:
            g = grad(w)
            w = w + u(g)
            if gossip:
                f = mask(t)
                w[f] = W w[f]

    Beton et al. 2025, whose workers average with all others: use the complete graph. A message has the values alone.
    With share 1 it is adapt_then_combine.

    `mask(t)` is a set of max(1, round(share d)) coordinates, drawn uniformly without replacement from the run's seed
    and t. `dsgd.algorithms.Sparta(share).mask(d, seed, t)` returns it.

    - `share`: the fraction of the parameters that a gossip step mixes
    """

    share: float = 0.005

    name = "sparta"
    facts = Facts("Beton et al. 2025, SPARTA", "any W; complete in the paper", sends="a fraction")
    needs = Needs(gossip="planned")
    all_reduces = plain_between = True

    def __post_init__(self) -> None:
        if not 0 < self.share <= 1:
            raise bad_value("share", self.share, "a number in (0, 1]")

    def advance(self, state: State, step: Step) -> State:
        state, grads = step.estimate(state)
        state, update = step.update(state, grads)
        v = state.params + update
        if step.gossips:
            mask = self._masks(v.matrix, step.rows, step.at.step)
            v.matrix.scatter_(1, mask, step.mix(as_rows(v.matrix.gather(1, mask))).matrix)
        return state.at(v)

    def mask(self, d: int, seed: int, step: int) -> np.ndarray:
        """Return the rising places, among d numbers, that the run with this seed mixes in a step."""
        size = max(1, round(self.share * d))
        # For a small share numpy's time grows with `size`, not with d. Rising places are read faster.
        return np.sort(generator(seed, "sparta", step).choice(d, size, replace=False, shuffle=False))

    def _masks(self, matrix: Tensor, rows: Sequence[Row], step: int) -> Tensor:
        """Return the places (rows, size) for each row of a matrix. Stacked runs differ in their seeds."""
        masks = {seed: self.mask(matrix.shape[1], seed, step) for seed in {seed for seed, _ in rows}}
        each = [*masks.values()] if len(masks) == 1 else [masks[seed] for seed, _ in rows]
        return to_device(np.stack(each), matrix.device).expand(len(rows), -1)
