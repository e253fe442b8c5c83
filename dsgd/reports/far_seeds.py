"""Point out a seed whose result lies far from those of the other seeds in a mean."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING

from dsgd.result_columns import quantity_of
from dsgd.statistics import LEAST_GAP, far_from_others

if TYPE_CHECKING:
    from collections.abc import Sequence

# A cost moves in whole evaluations, so two seeds often agree exactly.
COST = re.compile(r"(?<![^_.])(?:step|epoch|round|lr|bytes|seconds)(?![^_])")
LEAST_SHARE = 0.05  # a smaller gap in a share, such as an accuracy near chance, does not matter
WIDER_GAP = 0.4  # in place of LEAST_GAP: losses, distances and eigenvalues vary more between seeds than shares do


@dataclass(frozen=True)
class FarSeed:
    """A seed with its value, and the least and the greatest value of the other seeds."""

    seed: object
    value: float
    least: float
    most: float

    def text(self, unit: float = 1.0) -> str:
        """Format the seed's value in this unit."""
        return _number(self.value / unit)

    def sentence(self, where: str, quantity: str, unit: float = 1.0) -> str:
        """Return a warning without a full stop. `where` names the settings of the mean, and may be empty."""
        others = dict.fromkeys(_number(end / unit) for end in (self.least, self.most))
        values = f"{quantity} is {self.text(unit)}, against {' to '.join(others)}"
        run = f"seed {self.seed} of {where}" if where else f"seed {self.seed}"
        return f"{run} is far from the other seeds, and counts in the mean: {values}"


def far_seed(column: str, seeds: Sequence[object], values: Sequence[float | None]) -> FarSeed | None:
    """Return the seed whose value of a column is far from the others.

    There is none among costs, nor among runs that do not each have a seed of their own.
    """
    if COST.search(column) or None in seeds or len({*seeds}) < len(seeds):
        return None
    is_share = quantity_of(column).unit == "share"
    index = far_from_others(values, LEAST_GAP if is_share else WIDER_GAP)
    if index is None or (value := values[index]) is None:
        return None
    others = [other for place, other in enumerate(values) if place != index and other is not None]
    gap = min(abs(value - other) for other in others)
    if is_share and gap < LEAST_SHARE:
        return None
    return FarSeed(seeds[index], value, min(others), max(others))


def _number(value: float) -> str:
    """Format three digits, and ordinary large numbers without a power of ten."""
    return f"{value:.0f}" if 100 <= abs(value) < 1e6 else f"{value:#.3g}"
