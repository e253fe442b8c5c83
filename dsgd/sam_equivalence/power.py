"""Estimate how many seeds would decide a question that the present ones leave open.

The usual power calculation takes the observed mean and variance for the true ones, which two or three seeds hardly
tell. This one averages the power over their posterior under the reference prior: the predictive power of Spiegelhalter,
Freedman and Blackburn 1986 (Controlled Clinical Trials 7, 8-17).
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from statistics import fmean, variance

import numpy as np

from dsgd.statistics import FEW_SEEDS

Region = tuple[float, float]

POWER = 0.8
MOST_SEEDS = 1000  # that dsgd advises
ROUND_NUMBERS = (FEW_SEEDS, 10, 15, 20, 30, 50, 100, 200, 500, MOST_SEEDS)
FEASIBLE = 100  # seeds; someone who has trained many may train up to five times as many
QUANTILES = (np.arange(64) + 0.5) / 64  # the nodes of the averages


def most_feasible(seeds: int) -> int:
    """Return the largest number of seeds that is advised to someone who has trained these."""
    return max(total for total in ROUND_NUMBERS if total <= max(FEASIBLE, 5 * seeds))


def seeds_to_decide(values: Sequence[float], regions: Sequence[Region], trained: int, error: float = 0.0) -> int | None:
    """Return the least round number of seeds in all that decides with a chance of 80 %; None if it is not feasible.

    Args:
        values: One number for each seed that has given one. With fewer than two, the advice is the next round number.
        regions: The question is decided once the 95 % confidence interval of the mean lies inside one of them.
        trained: The number of seeds so far. Further seeds give a number as often as these did.
        error: The half-width that the test set gives to the interval, which no number of seeds lowers.
    """
    for total in ROUND_NUMBERS:
        if not trained < total <= most_feasible(trained):
            continue
        if len(values) < 2:
            return total
        count = total * len(values) // trained
        if count > len(values) and chance_to_decide(values, regions, count, error) >= POWER:
            return total
    return None


def chance_to_decide(values: Sequence[float], regions: Sequence[Region], count: int, error: float = 0.0) -> float:
    """Return the chance that these values and further ones, `count` in all, give an interval inside some region."""
    from scipy.special import chdtri, ndtri, stdtrit

    have = len(values)
    squares = (have - 1) * variance(values)
    true_variance = (squares / chdtri(have - 1, QUANTILES))[:, None]
    # The present values stay among the later ones, so the mean moves less than a fresh one would.
    mean = fmean(values) + ndtri(QUANTILES) * np.sqrt(true_variance * (1 / have - 1 / count))
    pooled_variance = (squares + (count - have) * true_variance) / (count - 1)
    reach = stdtrit(count - 1, 0.975) * np.sqrt(pooled_variance) / math.sqrt(count)
    reach = np.hypot(reach, error)
    inside = [(low <= mean - reach) & (mean + reach <= high) for low, high in regions]
    return float(np.any(inside, axis=0).mean())
