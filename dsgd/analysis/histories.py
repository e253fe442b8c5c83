"""Analyse the runs of a study by their labels: select runs, get one value a seed, and compute slopes and intervals.

It also formats verdicts on claims. A study whose runs have keys uses `dsgd.study.Results` instead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from statistics import fmean, median
from typing import Any, Protocol

import numpy as np

from dsgd.reports.plots import Series
from dsgd.statistics import Claim, Judged, Kind, judge, log_slope, mean_over_seeds, shown

History = Sequence[Mapping[str, Any]]
Histories = Mapping[str, History]
Measurements = Sequence[float | None]


class Seeded(Protocol):
    """The settings of a study: the number of seeds, and the first one."""

    @property
    def seeds(self) -> int: ...
    @property
    def seed(self) -> int: ...


def seeds_of(settings: Seeded, times: int = 1) -> range:
    """Return the seeds in the settings, or `times` as many."""
    return range(settings.seed, settings.seed + times * settings.seeds)


@dataclass(frozen=True)
class Sample:
    """One value for each seed, for intervals and claims.

    Args:
        values: The values.
        unavailable: How many of the measurements behind them gave no number.
        measurements: The number of measurements.
    """

    values: tuple[float, ...]
    unavailable: int
    measurements: int

    def claim(self, name: str, kind: Kind, low: float | None, high: float | None, criterion: str) -> Claim:
        """Create the claim that the mean over seeds lies between `low` and `high`. See `dsgd.study.Claim`."""
        return Claim(name, kind, self.values, low, high, criterion, self.unavailable, self.measurements)

    def cell(self, digits: int = 2, missing: str = "not available") -> str:
        """Format the mean over seeds with its interval."""
        return cell(self.values, digits, missing)


def sample(seeds: Iterable[Measurements], of_seed: Callable[[Sequence[float]], float] = fmean) -> Sample:
    """Reduce each seed's measurements to one value.

    Args:
        seeds: The measurements of each seed; None for one that is unavailable. Seeds without any are skipped.
        of_seed: Reduces the available measurements of a seed to one value, by default their mean.
    """
    groups = [list(measurements) for measurements in seeds]
    found = [[value for value in group if value is not None] for group in groups]
    taken, available = (sum(map(len, lists)) for lists in (groups, found))
    return Sample(tuple(of_seed(group) for group in found if group), taken - available, taken)


def one_a_seed(values: Measurements) -> Sample:
    """Create a sample from values that are one a seed already, None if unavailable."""
    return sample([value] for value in values)


def select(histories: Histories, start: str, seed: int | None = None) -> list[History]:
    """Return the histories whose label starts with the words `start`, and ends with `seed` if it is given."""
    return [histories[label] for label in _labels(histories, start) if seed is None or label.split()[-1] == str(seed)]


def measurements(runs: Iterable[History], name: str) -> list[float | None]:
    """Return every value of one metric, None if it was unavailable; rows of other metrics do not count."""
    return [row[name] for rows in runs for row in rows if name in row]


def available(runs: Iterable[History], name: str) -> list[float]:
    """Return the available values of one metric."""
    return [value for value in measurements(runs, name) if value is not None]


def medians(runs: Sequence[History], *names: str) -> list[float | None]:
    """Return the median of each metric's values; None if all are unavailable."""
    found = (available(runs, name) for name in names)
    return [median(values) if values else None for values in found]


def seeds(histories: Histories, start: str) -> list[int]:
    """Return the seeds of the runs whose label starts with these words; a label ends with its seed."""
    return sorted({int(label.split()[-1]) for label in _labels(histories, start)})


def by_seed(histories: Histories, start: str, name: str, of_seed: Callable[[Sequence[float]], float] = fmean) -> Sample:
    """Return one value a seed of a metric, by default the mean over that seed's runs and their snapshots."""
    found = (select(histories, start, seed) for seed in seeds(histories, start))
    return sample((measurements(runs, name) for runs in found), of_seed)


def ends(histories: Histories, start: str, name: str) -> list[float | None]:
    """Return the last values of a metric in the runs `START SEED`, one a seed in the order of the seeds."""
    return [histories[f"{start} {seed}"][-1][name] for seed in seeds(histories, start)]


def mean(values: Iterable[float | None]) -> float | None:
    """Return the mean of the available values; None if there are none."""
    return mean_over_seeds(values, None).interval.estimate


def ratios(ones: Measurements, others: Measurements) -> list[float | None]:
    """Divide values paired by seed; None if one is unavailable or the divisor is 0."""
    pairs = zip(ones, others, strict=True)
    return [None if one is None or not other else one / other for one, other in pairs]


def differences(ones: Measurements, others: Measurements) -> list[float | None]:
    """Subtract values paired by seed; None if one is unavailable."""
    pairs = zip(ones, others, strict=True)
    return [None if one is None or other is None else one - other for one, other in pairs]


def squared_mean(draws: Sequence[Sequence[float] | None]) -> float | None:
    """Estimate |E x|^2 from independent draws of a vector x, as the mean inner product of two of them.

    The estimate is unbiased, and may be negative by chance. It is None for fewer than two draws, or if one is
    unavailable.
    """
    there = [draw for draw in draws if draw is not None]
    if len(there) < max(2, len(draws)):
        return None
    rows = np.asarray(there, dtype=float)
    total = rows.sum(axis=0)
    return float((total @ total - (rows * rows).sum()) / (len(rows) * (len(rows) - 1)))


def percent(values: Measurements) -> list[float | None]:
    """Convert shares to percent, and their differences to percentage points."""
    return [None if value is None else 100 * value for value in values]


def power(x: Sequence[float], y: Measurements) -> float | None:
    """Return the log-log slope of y on x; None if a y is unavailable or not positive."""
    found = [value for value in y if value is not None and value > 0]
    return log_slope(x, found) if len(found) == len(x) else None


def powers(x: Sequence[float], seeds: Iterable[Measurements]) -> Sample:
    """Return one log-log slope on x a seed."""
    return sample([power(x, y)] for y in seeds)


def first_crossing(course: Sequence[tuple[float, float]], level: float) -> float | None:
    """Return y where x first falls to `level`, interpolated between two points (x, y); None if it never does."""
    for (before, earlier), (after, later) in pairwise(course):
        if after <= level < before:
            return earlier + (later - earlier) * (before - level) / (before - after)
    return None


def reach(values: Sequence[float]) -> str:
    """Format the smallest and the largest value."""
    return f"{min(values):.4g} to {max(values):.4g}" if values else "not available"


def median_curve(label: str, runs: Sequence[History], x: str, y: str) -> Series:
    """Return the median of the runs' last curves `y` over `x`, at each x where more than half of them have a value.

    The curve has a gap where x skips octaves, because nothing was measured there.
    """
    points: dict[float, list[float]] = {}
    for rows in runs:
        for at, value in zip(rows[-1][x], rows[-1][y], strict=True):
            points.setdefault(at, []).extend([value] if value else [])
    kept = {at: median(values) for at, values in sorted(points.items()) if 2 * len(values) > len(runs)}
    gaps = {low * 2: None for low, high in pairwise(kept) if high > 2 * low}
    curve: dict[float, float | None] = dict(sorted({**kept, **gaps}.items()))
    return Series(label, list(curve), list(curve.values()))


def band(label: str, x: Sequence[float], seeds: Sequence[Measurements]) -> Series:
    """Return the median over seeds at each x, with a band from minimum to maximum; a gap where no seed has a value."""
    found = [[value for value in at if value is not None] for at in zip(*seeds, strict=True)]
    middle, low, high = ([f(values) if values else None for values in found] for f in (median, min, max))
    return Series(label, x, middle, low, high)


def cell(values: Measurements, digits: int = 2, missing: str = "not available") -> str:
    """Format the mean of one value a seed and its 95 % interval: "0.42 [0.20, 0.63]"."""
    found = mean_over_seeds(values, "study").interval
    return shown(found, digits) if found.n else missing


def judged(claims: Sequence[Claim]) -> dict[str, Judged]:
    """Return the verdicts on all claims of a study by name."""
    return {one.claim.name: one for one in judge(claims)}


def not_supported(verdicts: Mapping[str, Judged]) -> str:
    """List the claims that are not supported: "flatter (refuted), tuned (inconclusive)"; empty if there are none."""
    return ", ".join(f"{name} ({one.verdict})" for name, one in verdicts.items() if one.verdict != "supported")


def _labels(histories: Histories, start: str) -> list[str]:
    words = start.split()
    return [label for label in histories if label.split()[: len(words)] == words]
