"""Values that the gradient method reports about its last step, and those that the algorithm logs."""

from __future__ import annotations

from dataclasses import dataclass
from math import isfinite, isnan
from typing import ClassVar

from dsgd.ensemble.gauges import logged_column, logged_in
from dsgd.metrics.metric import Snapshot, Values, check_every


@dataclass(frozen=True)
class Gauges:
    """Numbers that the gradient method reports about its last step, as `gauge_NAME`: the mean over replicas.

    The methods tram, rsgs and imb_sam report some.

    - `every`: steps between measurements (0: only at the end; None: the run's `measure_every`)
    """

    reads_gauges: ClassVar[bool] = True
    by_workers: ClassVar[bool] = True

    every: int | None = None

    def __post_init__(self) -> None:
        check_every(self.every)

    def __call__(self, snapshot: Snapshot) -> Values:
        means = {name: _mean(snapshot, name) for name in snapshot.gauges if not logged_column(name)}
        return {f"gauge_{name}": None if isnan(mean) else mean for name, mean in means.items()}


@dataclass(frozen=True)
class Logged:
    """The columns of `State.log`. No run names this metric: it joins every evaluation of a state that has some."""

    by_workers: ClassVar[bool] = True

    every: int | None = None

    def __call__(self, snapshot: Snapshot) -> Values:
        means = {logged_column(name): _mean(snapshot, name) for name in logged_in(snapshot.gauges)}
        return {column: mean if isfinite(mean) else None for column, mean in means.items()}


def _mean(snapshot: Snapshot, name: str) -> float:
    # A replica that was absent in the last step has NaN.
    return float(snapshot.peers.joined(snapshot.gauges[name]).nanmean())
