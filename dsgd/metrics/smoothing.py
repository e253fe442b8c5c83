"""Gradient smoothing: how much averaging over the replicas' N(0, Xi) reduces the gradient's Lipschitz constant."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, ClassVar

from dsgd.errors import bad_value, check_least, check_most
from dsgd.metrics.consensus import equal_up_to_rounding
from dsgd.metrics.equivalence import gradients_on, points_at_once
from dsgd.metrics.metric import Snapshot, Values, check_every
from dsgd.metrics.numerics.lipschitz import measure, unavailable
from dsgd.metrics.numerics.lipschitz_lines import GROUPS, Lines

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True)
class Smoothing:
    """Lipschitz constants of the gradient along lines through the averaged model, with and without noise N(0, Xi).

    `dsgd.metrics.numerics.lipschitz` defines the quantities and the lines. Names start with `smoothing_`, with
    `isotropic` noise `isotropic_smoothing_`, and for a `scale` other than 1 `smoothing_xSCALE_`, so that a run can have
    several. `_span` is in the span of the replicas' deviations, `_off` orthogonal to it. All are None while all
    replicas are equal. The gradient of a network with kinks has no Lipschitz constant: the values then grow with the
    number of `points`.

    - `examples`: the number of training examples for the loss, a fixed sample
    - `directions`: the number of lines in the span, and off it
    - `pairs`: the number of antithetic pairs of noise
    - `points`: the number of points on a line
    - `reach`: half the length of a line, in standard deviations of the replicas along it
    - `scale`: a factor on the replicas' deviations from their mean
    - `isotropic`: use isotropic noise of the same trace instead
    - `every`: steps between measurements (0: only at the end; None: the run's `measure_every`)
    """

    examples: int = 512
    directions: int = 8
    pairs: int = 64
    points: int = 5
    reach: float = 1.0
    scale: float = 1.0
    isotropic: bool = False
    every: int | None = 0

    apart: ClassVar[tuple[str, ...]] = ("isotropic", "scale")

    def __post_init__(self) -> None:
        check_every(self.every)
        check_least(self, examples=1, directions=1, pairs=GROUPS, points=2)
        check_most(self, directions=10_000, pairs=1_000_000, points=10_000)
        for name in ("reach", "scale"):
            if not 0 < getattr(self, name) < math.inf:
                raise bad_value(name, getattr(self, name), "a number above 0, and finite")

    def __call__(self, snapshot: Snapshot) -> Values:
        equal = equal_up_to_rounding(snapshot.params.matrix)
        found = unavailable() if equal else measure(self.lines(snapshot))
        return {f"{self.prefix}_{name}": value for name, value in found.items()}

    def try_out(self, snapshot: Snapshot) -> Values:
        """Take the gradient of each replica."""
        gradients_on(snapshot.differentiable, snapshot.train)(snapshot.params.matrix.double())
        return {}

    @property
    def prefix(self) -> str:
        """Return the prefix of the names."""
        noise = "isotropic_smoothing" if self.isotropic else "smoothing"
        return noise if self.scale == 1 else f"{noise}_x{self.scale:g}"

    def lines(self, snapshot: Snapshot) -> Lines:
        """Return the lines for the snapshot's replicas."""
        import torch

        rows, split = snapshot.params.matrix.double(), snapshot.train.head(self.examples)
        block, of_block = points_at_once(split, rows), gradients_on(snapshot.differentiable, split)

        def gradients(points: Tensor) -> Tensor:
            return torch.cat([of_block(part) for part in points.split(block)])

        knobs = self.directions, self.pairs, self.points, self.reach, self.scale, self.isotropic
        return Lines(rows, gradients, *knobs, block=block, seed=snapshot.seed)
