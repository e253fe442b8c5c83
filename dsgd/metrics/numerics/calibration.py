"""Calibration scores of predicted probabilities: NLL, Brier score, ECE, AUROC and temperature scaling.

All are pure functions of probabilities p (N, classes), float64, and labels y (N,). A probability of zero counts as
1e-300 in logarithms.
"""

from __future__ import annotations

import math

import numpy as np
import numpy.typing as npt

BINS = 15
TEMPERATURES = (0.05, 20.0)  # the range for a fit: if all fitted examples are right, the optimum would be 0
LEAST = 1e-300  # the smallest probability in a logarithm

Table = npt.NDArray[np.float64]  # (N, classes)
Numbers = npt.NDArray[np.float64]  # (N,)
Labels = npt.NDArray[np.int64]
Flags = npt.NDArray[np.bool_]


def accuracy(p: Table, y: Labels) -> float:
    """Return the share of examples whose most probable class is their label."""
    return float((p.argmax(axis=1) == y).mean())


def nll(p: Table, y: Labels) -> float:
    """Return the negative log-likelihood, the mean of -log p[y]."""
    return float(-_log(p[np.arange(len(y)), y]).mean())


def brier(p: Table, y: Labels) -> float:
    """Return the Brier score, the mean of sum_k (p_k - [k = y])^2, between 0 and 2: Brier 1950, for several classes."""
    return float((np.square(p).sum(axis=1) - 2 * p[np.arange(len(y)), y] + 1).mean())


def ece(p: Table, y: Labels, bins: int = BINS) -> float:
    """Return the expected calibration error (ECE).

    It is the mean of |accuracy - mean confidence| over bins, weighted by their size. Confidence is the largest
    probability; the bins have equal width and are closed above. Guo et al. 2017, arXiv 1706.04599.
    """
    confidence, right = p.max(axis=1), p.argmax(axis=1) == y
    bin_of = np.clip(np.ceil(confidence * bins).astype(int) - 1, 0, bins - 1)
    excess = np.bincount(bin_of, weights=right - confidence, minlength=bins)
    return float(np.abs(excess).sum() / len(y))


def entropy(p: Table) -> Numbers:
    """Return -sum_k p_k log p_k of each example, in nats."""
    found: Numbers = -(p * _log(p)).sum(axis=1)
    return found


def mutual_information(p: Table, members_entropy: Numbers) -> Numbers:
    """Return the mutual information of the label and the ensemble member that predicts it.

    It is the entropy of the mean prediction p minus the mean entropy of the members: 0 if all members agree, and at
    most the log of their number.
    """
    return np.maximum(entropy(p) - members_entropy, 0.0)


def auroc(score: Numbers, positive: Flags) -> float | None:
    """Return the area under the ROC curve, or None if all examples are positive or none is.

    It is the probability that a positive example has a higher score than a negative one; ties count half. It is
    computed from the ranks of Mann and Whitney 1947.
    """
    from scipy.stats import rankdata

    ones, zeros = int(positive.sum()), int((~positive).sum())
    if not ones or not zeros:
        return None
    return float((rankdata(score)[positive].sum() - ones * (ones + 1) / 2) / (ones * zeros))


def tempered(p: Table, temperature: float) -> Table:
    """Return p^(1/T), normalised: softmax(z) becomes softmax(z / T), and a mean of several is treated as one."""
    scaled = _log(p) / temperature
    powers = np.exp(scaled - scaled.max(axis=1, keepdims=True))
    return powers / powers.sum(axis=1, keepdims=True)


def fitted_temperature(p: Table, y: Labels) -> float:
    """Return the temperature T between 0.05 and 20 with the smallest NLL; NaN if the NLL is NaN.

    The NLL is convex in 1/T, so it has one minimum. For the mean prediction of an ensemble this is the temperature
    after pooling (Rahaman & Thiery 2021, arXiv 2007.08792).
    """
    from scipy.optimize import brentq

    logarithms = _log(p)
    of_labels = logarithms[np.arange(len(y)), y]

    # The root of the derivative has all digits. A search on the flat NLL itself would follow its rounding.
    def slope(temperature: float) -> float:
        """Return the derivative of the NLL by 1/T, which falls as T rises."""
        expected = (tempered(p, temperature) * logarithms).sum(axis=1)
        return float((expected - of_labels).mean())

    low, high = TEMPERATURES
    slope_at_low = slope(low)
    if math.isnan(slope_at_low):
        return math.nan
    if slope_at_low <= 0:
        return low
    if slope(high) >= 0:
        return high
    return float(brentq(slope, low, high))


def _log(p: npt.NDArray[np.float64]) -> npt.NDArray[np.float64]:
    logarithm: npt.NDArray[np.float64] = np.log(np.maximum(p, LEAST))
    return logarithm
