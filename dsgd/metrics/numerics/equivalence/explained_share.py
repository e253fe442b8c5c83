"""Lengths, cosine and fractions explained from estimates of the gradient differences, with confidence intervals.

The square of a noisy vector is too large by its variance. The inner product of two independent estimates is not.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import numpy as np
import numpy.typing as npt

from dsgd.metrics.metric import Values
from dsgd.metrics.peers import ALONE, Peers

if TYPE_CHECKING:
    from torch import Tensor

LEVEL = 0.95
NUMBERS_AT_ONCE = 2**20
CLEARANCE = 30.0  # rounding errors in the shortest divisor, so that they move a fraction by about 0.03 at most
# Relative to the first-order difference. Unless the loss is quadratic, the second-order difference or the rounding
# error exceeds about sqrt(eps) = 1e-8 of it, whatever the size of the deviations.
ZERO = 1e-10

Products = npt.NDArray[np.float64]  # the inner products (k, k) of k estimates
Estimate = tuple[float | None, float | None, float | None]  # a value and the limits of its confidence interval
MISSING: Estimate = (None, None, None)


@dataclass(frozen=True)
class Rounding:
    """The length `error` of a gradient's rounding error, and the length `first_order` of grad L(w_j) - grad L(w)."""

    error: float
    first_order: float

    def hides(self, length: float) -> str:
        """Return "zero" or "rounding" if a difference of gradients of this length is no divisor, else ""."""
        if length > CLEARANCE * self.error:
            return ""
        return "zero" if max(length, self.error) <= ZERO * self.first_order else "rounding"


@dataclass(frozen=True)
class Terms:
    """Independent, unbiased estimates (k, d) of the differences from g. A single row (1, d) is not sampled.

    Rows of different terms may depend on each other only if they have the same index. Each worker has a column slice.

    Args:
        drifts: G_D - g.
        corrections: SAM's term G_A - g.
        regulariser: E L(w + e) - L(w).
        rounding: The measured rounding error.
        commons: G_C - g, where G_C is the replicas' mean gradient on the common loss; None if that is G_D.
        cubature_error: The distance between the cubature and its control rule, if both were computed.
        cubature: The terms by a doubtful cubature, which these samples test.
    """

    drifts: Tensor
    corrections: Tensor
    regulariser: float
    rounding: Rounding
    commons: Tensor | None = None
    cubature_error: float | None = None
    cubature: Terms | None = None

    def vectors(self, part: slice = slice(None)) -> dict[str, Tensor]:
        """Return some columns of each vector in float64. `drift` = `correction` + `heterogeneity` + `remainder`."""
        drift, correction = self.drifts[:, part].double(), self.corrections[:, part].double()
        found = {"drift": drift, "residual": drift - correction, "correction": correction}
        if self.commons is not None:
            common = self.commons[:, part].double()
            found |= {"heterogeneity": drift - common, "remainder": common - correction, "common_drift": common}
        return found

    def products(self, peers: Peers) -> dict[str, Products]:
        """Return the inner products of each vector's estimates, and as `cross` those of SAM's with `heterogeneity`."""
        k, d = self.corrections.shape
        width = NUMBERS_AT_ONCE // k
        found: dict[str, Tensor] = {}
        for start in range(0, d, width):
            vectors = self.vectors(slice(start, start + width))
            pairs = {name: (rows, rows) for name, rows in vectors.items()}
            if self.commons is not None:
                pairs["cross"] = vectors["correction"], vectors["heterogeneity"].expand(k, -1)
            for name, (left, right) in pairs.items():
                found[name] = found.get(name, 0.0) + left @ right.T
        return {name: peers.total(own).cpu().numpy() for name, own in found.items()}


def columns_of(terms: Terms, peers: Peers = ALONE) -> Values:
    """Return the lengths and their quotients. A quotient is None if its divisor is lost in rounding or sampling."""
    products, rounding = terms.products(peers), terms.rounding
    share, unresolved = _fraction(products["residual"], products["drift"], rounding)
    residual, correction = (_root(_square(products[name])) for name in ("residual", "correction"))
    found = _with_limits("share", share) | {
        "unresolved": unresolved,
        "ratio": None if rounding.hides(correction) else residual / correction,
    }
    for name, own in products.items():
        if name != "cross":
            found |= _with_limits(name, _length(own))
    if terms.commons is not None:
        common, unresolved = _fraction(products["remainder"], products["common_drift"], rounding)
        cosine = _cosine(products["cross"], products["correction"], products["heterogeneity"], rounding)
        found |= _with_limits("cosine", cosine) | _with_limits("common_share", common)
        found["common_unresolved"] = unresolved
    if terms.cubature is not None:
        # Few draws scatter more than most cubatures err. So the cubature stands unless their intervals exclude it.
        rule = columns_of(terms.cubature, peers)
        names = [name for name in ("share", "common_share") if rule.get(name) is not None]
        limits: dict[str, Any] = {name + end: found[name + end] for name in names for end in ("_lo", "_hi")}
        if all(limits[f"{name}_lo"] <= rule[name] <= limits[f"{name}_hi"] for name in names):
            return rule | limits
    return found | {
        "regulariser": terms.regulariser,
        "rounding": rounding.error,
        "cubature_error": terms.cubature_error,
    }


def _with_limits(name: str, estimate: Estimate) -> Values:
    return dict(zip((name, f"{name}_lo", f"{name}_hi"), estimate, strict=True))


def _length(products: Products) -> Estimate:
    square = _square(products)
    if len(products) == 1:
        return _root(square), None, None
    margin = _root(_squared_margins(products)[0, 0])
    return _root(square), _root(square - margin), _root(max(0.0, square) + margin)


def _fraction(left: Products, whole: Products, rounding: Rounding) -> tuple[Estimate, str]:
    """Return 1 - |left| / |whole|, and the reason if it is missing.

    The interval is Fieller's for the quotient of the squares: all q for which |left|^2 - q |whole|^2 may be 0.
    """
    # Rounding acts on the single estimates. If only their products vanish, sampling is the cause.
    if reason := rounding.hides(_root(whole.diagonal().mean())):
        return MISSING, reason
    if (square := _square(whole)) <= 0:
        return MISSING, "sampling"
    quotient = _square(left) / square
    if len(left) == 1:
        return (1 - _root(quotient), None, None), ""
    # In units of `whole`, and around the estimate, so that a narrow interval does not cancel to rounding
    reach = _squared_margins(left / square, whole / square)
    a, b = 1 - reach[1, 1], quotient * reach[1, 1] - reach[0, 1]
    c = reach[0, 0] - 2 * quotient * reach[0, 1] + quotient**2 * reach[1, 1]
    if a <= 0:  # the interval is unbounded, since `whole` may be 0
        return MISSING, "sampling"
    root = math.sqrt(b**2 + a * max(0.0, c))
    return (1 - _root(quotient), 1 - _root(quotient + (b + root) / a), 1 - _root(quotient + (b - root) / a)), ""


def _cosine(cross: Products, first: Products, second: Products, rounding: Rounding) -> Estimate:
    """Return the cosine of two vectors, with its interval by the delta method; missing if one of them may be 0."""
    if any(rounding.hides(_root(_square(one))) or _length(one)[1] == 0 for one in (first, second)):
        return MISSING
    cross = cross / math.sqrt(_square(first) * _square(second))
    cosine = min(1.0, max(-1.0, _square(cross)))
    if len(cross) == 1:
        return cosine, None, None
    linearized = cross - cosine / 2 * (first / _square(first) + second / _square(second))
    margin = _root(_squared_margins(linearized)[0, 0])
    return cosine, max(-1.0, cosine - margin), min(1.0, cosine + margin)


def _root(square: float) -> float:
    """Return the root of an estimated square, which can be negative."""
    return math.sqrt(max(0.0, square))


def _square(products: Products) -> float:
    """Return the mean product of two different estimates, or the square of a single exact one."""
    k = len(products)
    return float(products[0, 0] if k == 1 else products[~np.eye(k, dtype=bool)].mean())


def _squared_margins(*products: Products) -> Products:
    """Return the jackknife's covariance matrix of the `_square` of each argument, times Student's quantile squared."""
    from scipy.special import stdtrit  # importing scipy.stats takes a second

    k = max(map(len, products))
    without = [
        [_square(np.delete(np.delete(np.broadcast_to(one, (k, k)), i, 0), i, 1)) for i in range(k)] for one in products
    ]
    return float(stdtrit(k - 1, (1 + LEVEL) / 2)) ** 2 * (k - 1) * np.atleast_2d(np.cov(without, bias=True))
