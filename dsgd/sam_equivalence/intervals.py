"""Confidence intervals of the answer: for differences over seeds and test examples, and for a ratio of means."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from dataclasses import replace
from statistics import NormalDist, fmean

import numpy as np

from dsgd.sam_equivalence.findings import paired_interval
from dsgd.statistics import FEW_SEEDS, Interval

ROUNDING = 1e-3  # a half-width below this fraction of the least visible one comes from rounding


def difference_interval(differences: Iterable[float | None], error: float, unseen: float = 0.0) -> Interval:
    """Return a mean difference with its interval over seeds and test examples.

    Args:
        differences: Each seed's difference on the whole test set.
        error: The result of `error_of_test_set`.
        unseen: The half-width if neither seeds nor examples vary, as when two models agree on every example.
    """
    over_seeds = paired_interval(differences)
    if over_seeds.estimate is None or over_seeds.half_width is None:
        return over_seeds
    reach = math.hypot(over_seeds.half_width, error)
    if reach < ROUNDING * unseen:
        reach = unseen
    return replace(over_seeds, lo=over_seeds.estimate - reach, hi=over_seeds.estimate + reach)


def training_interval(differences: Iterable[float | None]) -> Interval:
    """Return the paired interval, without limits if a few seeds tie: accuracies are counts, and do so by chance."""
    found = paired_interval(differences)
    if found.n < FEW_SEEDS and math.isclose(found.lo or 0.0, found.hi or 0.0, rel_tol=1e-3):
        return replace(found, lo=None, hi=None)
    return found


def error_of_test_set(scores: np.ndarray, examples: int) -> float:
    """Return the half-width that a finite test set gives to the 95 % interval of a mean over infinitely many seeds.

    Seeds and examples are crossed random effects, as in Sellam et al. 2021 (arXiv 2106.16163), who bootstrap both. Here
    a two-way analysis of variance gives the examples' component. Their interaction is part of the seeds' scatter, so
    this half-width and that over seeds add in squares.

    Args:
        scores: Each seed's score on each example of the test set, or of a sample of it, (seeds, sample).
        examples: The size of the whole test set.
    """
    seeds, sample = scores.shape
    if min(seeds, sample) < 2:
        return 0.0
    by_example = scores.mean(axis=0)
    interactions = scores - by_example - scores.mean(axis=1, keepdims=True) + scores.mean()
    interaction_variance = np.square(interactions).sum() / ((seeds - 1) * (sample - 1))
    example_variance = max(0.0, by_example.var(ddof=1) - interaction_variance / seeds)
    return NormalDist().inv_cdf(0.975) * math.sqrt(example_variance / examples)


def ratio_of_means(numerators: Sequence[float], denominators: Sequence[float]) -> Interval:
    """Return the ratio of two paired means with Fieller's 95 % interval, without limits if the divisor may be 0."""
    from scipy.special import stdtrit

    n = len(denominators)
    if not n or not fmean(denominators):
        return Interval(None, None, None, 0)
    means = np.array([fmean(numerators), fmean(denominators)])
    ratio = float(means[0] / means[1])
    if n < 2:
        return Interval(ratio, None, None, n)
    # A t-test accepts that numerators - r * denominators has the mean 0 where a r² - 2 b r + c <= 0.
    errors = stdtrit(n - 1, 0.975) ** 2 * np.cov(numerators, denominators) / n
    (c, b), (_, a) = (np.outer(means, means) - errors).tolist()
    if a <= 0:
        return Interval(ratio, None, None, n)
    root = math.sqrt(max(0.0, b * b - a * c))
    return Interval(ratio, (b - root) / a, (b + root) / a, n)
