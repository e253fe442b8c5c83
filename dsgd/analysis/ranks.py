"""Rank methods seed by seed, correlate and draw their orders, and give jackknife errors where there is no mean."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from statistics import StatisticsError, correlation, fmean

from dsgd.analysis.histories import Sample, one_a_seed
from dsgd.reports import Series
from dsgd.reports.estimates import estimates
from dsgd.reports.figures import Figure
from dsgd.statistics import Interval, mean_over_seeds

BySeed = Mapping[str, Sequence[float]]  # one value a seed for each method


def ranks(values: Sequence[float]) -> list[float]:
    """Return the ranks, 1 for the largest; equal values share the mean of their ranks."""
    return [sum(v > value for v in values) + (sum(v == value for v in values) + 1) / 2 for value in values]


def linear_correlation(ones: Sequence[float], others: Sequence[float]) -> float | None:
    """Return Pearson's correlation; None if one of the two does not vary, or there are fewer than two pairs."""
    try:
        return correlation(ones, others)
    except StatisticsError:
        return None


def rank_correlation(ones: Sequence[float | None], others: Sequence[float | None]) -> float | None:
    """Return Spearman's correlation over the complete pairs; None if there are none."""
    pairs = [(a, b) for a, b in zip(ones, others, strict=True) if a is not None and b is not None]
    return linear_correlation(ranks([a for a, _ in pairs]), ranks([b for _, b in pairs]))


def pseudo_values(of: Callable[[Sequence[int]], float | None], count: int) -> list[float | None]:
    """Return the jackknife's pseudo-values (Tukey 1958): n of(all) - (n - 1) of(all but i), n = `count`.

    Their mean estimates the quantity, and their spread its error, as for a mean. Unavailable values are None. A single
    index has the quantity itself.
    """
    everything = range(count)
    whole = of(everything)
    if count < 2 or whole is None:
        return [whole] * count
    rest = [of([index for index in everything if index != left]) for left in everything]
    return [None if value is None else count * whole - (count - 1) * value for value in rest]


def ranks_by_seed(scores: BySeed) -> dict[str, list[float]]:
    """Return the ranks of each method among all, one a seed."""
    by_seed = [ranks(seed) for seed in zip(*scores.values(), strict=True)]
    return dict(zip(scores, map(list, zip(*by_seed, strict=True)), strict=True))


def same_order(ones: BySeed, others: BySeed) -> Sample:
    """Return the correlation of the methods' mean ranks in two comparisons, as jackknife pseudo-values, one a seed."""

    def correlated(seeds: Sequence[int]) -> float | None:
        means = ([fmean(table[name][seed] for seed in seeds) for name in ones] for table in (ones, others))
        return linear_correlation(*means)

    return one_a_seed(pseudo_values(correlated, len(next(iter(ones.values())))))


def ranking(means: Mapping[str, Mapping[str, Interval]]) -> Figure:
    """Draw the mean ranks in test accuracy, which are given by comparison and then by method."""
    rows: dict[str, dict[str, Interval]] = {}
    for comparison, of_methods in means.items():
        for name, rank in of_methods.items():
            rows.setdefault(name, {})[comparison] = rank
    best_first = dict(sorted(rows.items(), key=lambda row: fmean(rank.estimate or 0.0 for rank in row[1].values())))
    caption = "Means over seeds with 95 % confidence intervals. The methods are ordered by the mean of their ranks."
    return estimates("Ranks of the methods", best_first, "rank in test accuracy; 1 is the best", caption, marks=())


def rank_against_rank(label: str, x: BySeed, y: BySeed) -> Series:
    """Return a point for each method: its mean ranks in two comparisons, with the interval of the second."""
    intervals = [mean_over_seeds(y[name], "study").interval for name in x]
    limits = [one.lo for one in intervals], [one.hi for one in intervals]
    return Series(label, [fmean(x[name]) for name in x], [one.estimate for one in intervals], *limits)
