"""The lengths of G_D - g, G_A - g and their difference from independent estimates, and the interval of the share.

The square of a noisy vector is too large by its variance. The inner product of two independent estimates is not.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING

import numpy as np
import numpy.typing as npt

from dsgd.metrics.metric import Values

if TYPE_CHECKING:
    from torch import Tensor

LEVEL = 0.95
NUMBERS_AT_ONCE = 2**20

Products = npt.NDArray[np.float64]  # the inner products (k, k) of k estimates


@dataclass(frozen=True)
class Terms:
    """Independent, unbiased estimates of the two differences. A single row is exact.

    Args:
        drifts: G_D - g, shape (1, d) or (k, d).
        corrections: G_A - g, shape (1, d) or (k, d). Only its row of the same number may depend on one of `drifts`.
        regulariser: E L(w + e) - L(w).
        rounding: The length below which a difference may be rounding.
    """

    drifts: Tensor
    corrections: Tensor
    regulariser: float
    rounding: float

    @property
    def drift_is_clear(self) -> bool:
        """True if the drift lies well above rounding."""
        return float(self.drifts.mean(dim=0).norm()) > self.rounding

    def products(self) -> tuple[Products, Products, Products]:
        """Return the inner products of the estimates of the drift, the correction and the residual."""
        k = len(self.corrections)
        width, found = NUMBERS_AT_ONCE // k, np.zeros((3, k, k))
        for drifts, corrections in zip(self.drifts.split(width, 1), self.corrections.split(width, 1), strict=True):
            drift, correction = drifts.double().expand(k, -1), corrections.double()
            for total, rows in zip(found, (drift, correction, drift - correction), strict=True):
                total += (rows @ rows.T).cpu().numpy()
        return found[0], found[1], found[2]


def columns_of(terms: Terms) -> Values:
    """Return the lengths, share and ratio. A quotient is None if its divisor is lost in rounding or sampling."""
    of_drift, of_correction, of_residual = terms.products()
    drift, correction, residual = (math.sqrt(max(0.0, _square(one))) for one in (of_drift, of_correction, of_residual))
    share = 1 - residual / drift if drift > terms.rounding else None
    lo = hi = None
    if share is not None and len(of_residual) > 1:
        limits = _limits_of_quotient(of_residual, of_drift)
        share, hi, lo = (None,) * 3 if limits is None else (share, *(1 - math.sqrt(max(0.0, one)) for one in limits))
    return {
        "share": share,
        "share_lo": lo,
        "share_hi": hi,
        "ratio": residual / correction if correction > terms.rounding else None,
        "drift": drift,
        "residual": residual,
        "correction": correction,
        "regulariser": terms.regulariser,
    }


def _square(products: Products) -> float:
    """Return the mean product of two different estimates, or the square of a single exact one."""
    k = len(products)
    return float(products[0, 0] if k == 1 else products[~np.eye(k, dtype=bool)].mean())


def _limits_of_quotient(above: Products, below: Products) -> tuple[float, float] | None:
    """Return Fieller's interval for the quotient of two squares, with the jackknife's covariance over the estimates.

    It is the set of all q for which above - q below may be 0. None if it is unbounded, since `below` may be 0.
    """
    from scipy import stats

    k = len(above)
    without = [[_square(np.delete(np.delete(one, i, 0), i, 1)) for i in range(k)] for one in (above, below)]
    reach = stats.t.ppf((1 + LEVEL) / 2, k - 1) ** 2 * (k - 1) * np.cov(without, bias=True)
    # In units of `below`, and around the estimate, so that a narrow interval does not cancel to rounding
    reach, quotient = reach / _square(below) ** 2, _square(above) / _square(below)
    a, b = 1 - reach[1, 1], quotient * reach[1, 1] - reach[0, 1]
    c = reach[0, 0] - 2 * quotient * reach[0, 1] + quotient**2 * reach[1, 1]
    if a <= 0:
        return None
    root = math.sqrt(b**2 + a * max(0.0, c))
    return float(quotient + (b - root) / a), float(quotient + (b + root) / a)
