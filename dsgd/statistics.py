"""Statistics over seeds: confidence intervals, tests of claims, and the Holm correction over several claims.

A study's intervals are Student's t below 20 runs, because the bootstrap's are too short there (BCa covers 0.75 at
n = 3, 0.83 at 5). From 20 on they are the bias-corrected and accelerated bootstrap (Efron 1987), still short on normal
samples: 0.926 at n = 20, 0.94 at 30 and at 50, by our simulation. Verdicts use t-tests at every n: equivalence two
one-sided ones (Schuirmann 1987), several claims Holm's step-down (Holm 1979). A study may test twice, since it doubles
its seeds once for inconclusive verdicts, so each test has Pocock's level (Pocock 1977).
"""

from __future__ import annotations

import math
import sys
from dataclasses import dataclass
from statistics import fmean, stdev
from typing import TYPE_CHECKING, Literal, get_args

import numpy as np

from dsgd.ensemble import rng
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import InputError

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

FEW_SEEDS = 5  # below this number, figures show the single runs: Student's t is 12.7 for two seeds, 4.3 for three
LEAST_GAP = 0.15  # of the other seeds' mean; a smaller gap does not matter
NOISE = 1e-6  # a smaller gap is rounding, as in the consensus distance on a complete graph
BOOTSTRAP_FROM = 20
RESAMPLES = 9999
HUGE = 2.0**400
ROUNDING = 1e-12  # relative; values that differ by less are the same
LEVEL = 0.0294  # Pocock's level for two equal looks: together they err in 5 % of studies of one claim
UNAVAILABLE_LIMIT = 0.1  # a claim that lacks a larger share of its measurements is inconclusive

Verdict = Literal["supported", "refuted", "inconclusive"]
Kind = Literal["claim", "instrument", "control"]
Numbers = np.ndarray[tuple[int], np.dtype[np.float64]]


@dataclass(frozen=True)
class Interval:
    """The mean of `n` independent values with its confidence limits `lo` and `hi`.

    The limits are None for a single value. The estimate is None too if there is no value.
    """

    estimate: float | None
    lo: float | None
    hi: float | None
    n: int

    @property
    def half_width(self) -> float | None:
        return None if self.lo is None or self.hi is None else (self.hi - self.lo) / 2


@dataclass(frozen=True)
class SeedMean:
    """A mean over seeds: the `interval` of the `interval.n` runs that were used, and the number of `missing` runs."""

    interval: Interval
    missing: int


@dataclass(frozen=True)
class Claim:
    """A statement that a mean lies between two bounds, with its data: one value a seed.

    Args:
        name: The claim's name in the report.
        kind: "claim" for a finding. "instrument" for a consequence of algebra for any run (Taylor's theorem, a scaling
            by lr^2), which tests the measurement alone. "control" for a claim that must fail by design; word it so that
            "supported" means that it did.
        values: One value for each independent run, usually for each seed.
        low: The lower bound, or None.
        high: The upper bound, or None.
        criterion: The bounds in words.
        unavailable: How many of the measurements behind the values gave no number.
        measurements: The number of these measurements, such as snapshots or fits; by default as many as there are
            values and unavailable ones.
        strict: True if a value on a bound is outside, as for "> 0". It matters only if all values are equal.
    """

    name: str
    kind: Kind
    values: tuple[float, ...]
    low: float | None
    high: float | None
    criterion: str
    unavailable: int = 0
    measurements: int | None = None
    strict: bool = False

    def __post_init__(self) -> None:
        if self.kind not in get_args(Kind):
            raise InputError(f"claim {self.name!r}: kind is 'claim', 'instrument' or 'control', not {self.kind!r}")
        if self.low is None and self.high is None:
            raise InputError(f"claim {self.name!r} needs a lower bound, an upper bound, or both")
        if self.low is not None and self.high is not None and self.low > self.high:
            raise InputError(f"claim {self.name!r}: the lower bound {self.low:g} exceeds the upper {self.high:g}")
        if not 0 <= self.unavailable <= self.taken:
            raise InputError(f"claim {self.name!r}: {self.unavailable} of {self.taken} measurements are unavailable")
        try:
            finite(self.values or (0.0,))
        except ValueError as error:
            raise InputError(f"claim {self.name!r}: {error}") from error

    @property
    def taken(self) -> int:
        """Return the number of measurements behind the values, including unavailable ones."""
        return len(self.values) + self.unavailable if self.measurements is None else self.measurements

    @property
    def incomplete(self) -> bool:
        """True if a verdict needs more data: there is no value, or more than a tenth of the measurements is missing."""
        return not self.values or self.unavailable > UNAVAILABLE_LIMIT * self.taken

    @property
    def exact(self) -> bool:
        """True if all values are equal, so that there is nothing to test: they are compared with the bounds."""
        return len(set(self.values)) == 1 and not self.incomplete

    def accepts(self, value: float) -> bool:
        if self.strict and value in (self.low, self.high):
            return False
        return (self.low is None or value >= self.low) and (self.high is None or value <= self.high)


@dataclass(frozen=True)
class Judged:
    """A claim with its verdict and the numbers behind it.

    Args:
        claim: The claim.
        interval: The mean with its 95 % interval.
        verdict: "supported", "refuted" or "inconclusive".
        margin: The distance from the estimate to the nearest bound. A verdict is reached, roughly, when half the
            interval's width is below it.
        p_inside: The p-value for a mean inside the bounds, adjusted for the study's other claims; None if nothing was
            tested.
        p_outside: The same for a mean outside the bounds.
    """

    claim: Claim
    interval: Interval
    verdict: Verdict
    margin: float | None
    p_inside: float | None
    p_outside: float | None

    def row(self) -> dict[str, object]:
        """Return the claim's row in a study's summary, as plain values."""
        claim, interval = self.claim, self.interval
        return {
            "name": claim.name,
            "kind": claim.kind,
            "estimate": interval.estimate,
            "ci": [interval.lo, interval.hi],
            "criterion": claim.criterion,
            "verdict": self.verdict,
            "half_width": interval.half_width,
            "margin": self.margin,
            "n": interval.n,
            "unavailable": claim.unavailable,
            "measurements": claim.taken,
            "low": claim.low,
            "high": claim.high,
            "p_inside": self.p_inside,
            "p_outside": self.p_outside,
        }


def judge(claims: Sequence[Claim]) -> list[Judged]:
    """Test all claims of a study; return the verdicts in order.

    Supported: the Holm-adjusted p of lying inside the bounds is below LEVEL = 0.0294 (two one-sided tests). Refuted:
    that of lying outside is. Otherwise the claim is inconclusive.

    LEVEL is Pocock's for two looks, at n seeds and at 2n, the second only if the first left a claim open. A single
    claim is then wrongly supported in 5 % of studies (4.9 to 5.1 by our simulation with n = 5 to 20, its mean on the
    bound) or wrongly refuted (4.9 to 5.2), where 0.05 at each look would give 8 %; any one of several is in at most 2 *
    0.0294 = 5.9 %.

    Equal values (an exact quantity, or one run) are compared with the bounds directly, and count among the others with
    p = 0 or 1. A claim that lacks more than a tenth of its measurements is inconclusive, and counts with p = 1.
    """
    inside, outside = holm([_inside_p(claim) for claim in claims]), holm([_outside_p(claim) for claim in claims])
    return [_judged(*judged) for judged in zip(claims, inside, outside, strict=True)]


def mean_over_seeds(
    values: Iterable[float | None], method: str | None = "ci", statuses: Iterable[str] | None = None
) -> SeedMean:
    """Return the mean that every table, plot and page shows. A run is missing unless it is "ok" and has a value.

    Args:
        values: One for each run, or None.
        method: The limits: "ci" for Student's 95 % interval, "study" for that of `mean_interval`, "std" for one sample
            standard deviation to each side, "range" for the extremes, or None. A single value has no limits.
        statuses: Each run's status, such as "ok" or "diverged". By default all are "ok".
    """
    runs = list(values)
    if statuses is not None:
        runs = [value if status == "ok" else None for value, status in zip(runs, statuses, strict=True)]
    used = [value for value in runs if value is not None]
    return SeedMean(_interval(used, method), len(runs) - len(used))


def far_from_others(values: Sequence[float | None], least_gap: float = LEAST_GAP) -> int | None:
    """Return the index of the value that lies far from all others, or None. Missing values do not count.

    Of n values, one is far if its distance from the others' mean exceeds the share `least_gap` of that mean plus
    4 + 12 / n of their standard deviations. A test on the deviations alone, such as Grubbs's, is of no use for three
    seeds: two of them often agree by chance. So values of both signs, which have no size to compare a gap with, have no
    far one.

    >>> far_from_others([0.763, 0.348, 0.799]), far_from_others([0.780, 0.781, 0.760])
    (1, None)
    """
    known = {index: value for index, value in enumerate(values) if value is not None and math.isfinite(value)}
    if len(known) < 3 or min(known.values()) < 0 < max(known.values()):
        return None
    mean = fmean(known.values())
    farthest = max(known, key=lambda index: abs(known[index] - mean))
    others = [value for index, value in known.items() if index != farthest]
    centre = fmean(others)
    deviation = math.hypot(*(value - centre for value in others)) / math.sqrt(len(others) - 1)
    reach = least_gap * abs(centre) + (4 + 12 / len(known)) * deviation + NOISE
    return farthest if abs(known[farthest] - centre) > reach else None


def mean_interval(values: Sequence[float], level: float = 0.95) -> Interval:
    """Return the mean of independent values with its two-sided confidence interval.

    One value has no interval; equal values have one of zero width.

    Raises:
        ValueError: There is no value, or one is not finite.

    >>> found = mean_interval([1.0, 2.0, 3.0])
    >>> round(found.lo, 2), found.estimate, round(found.hi, 2)
    (-0.48, 2.0, 4.48)
    """
    return _interval(finite(values).tolist(), "study", level)


def t_interval(values: Sequence[float], level: float = 0.95) -> Interval:
    """Return the mean of independent values with Student's interval, for any number of values.

    It is meant for an estimator's own draws. It is a smooth function of the values, so rounding changes it as little as
    them.
    """
    numbers = finite(values)
    mean = math.fsum(numbers) / len(numbers)
    lo, hi = _t_limits(numbers, level) if len(numbers) > 1 else (None, None)
    return Interval(mean, lo, hi, len(numbers))


def shown(interval: Interval, digits: int = 2) -> str:
    """Format an interval: its estimate, and its limits in brackets if it has any."""
    if interval.estimate is None:
        return "not available"
    # Beyond this size, as of a loss that is diverging, a float's last digits mean nothing.
    form = f".{digits}f" if abs(interval.estimate) < 1e15 else f".{digits}e"
    limits = "" if interval.lo is None else f" [{interval.lo:{form}}, {interval.hi:{form}}]"
    return f"{interval.estimate:{form}}{limits}"


def log_slope(x: Sequence[float], y: Sequence[float]) -> float:
    """Return the least-squares slope of log y on log x, the power in y ~ x^slope. Raise ValueError unless all are > 0.

    >>> round(log_slope([1, 2, 4], [1, 4, 16]), 6)
    2.0
    """
    xs, ys = finite(x), finite(y)
    if len(xs) != len(ys):
        raise InputError(f"a slope needs as many y as x, not {len(ys)} and {len(xs)}")
    if min(xs.min(), ys.min()) <= 0:
        raise InputError(
            f"a log-log slope needs positive numbers; the least x is {xs.min():g}, the least y {ys.min():g}"
        )
    if np.ptp(xs) == 0:
        raise InputError("a slope needs at least two different x")
    log_x, log_y = np.log(xs) - np.log(xs).mean(), np.log(ys)
    return float(log_x @ log_y / (log_x @ log_x))


def rank_correlation(x: Sequence[float | None], y: Sequence[float | None]) -> float | None:
    """Return Spearman's rank correlation; equal values share their rank.

    It is None if a value is missing or not finite, or if all x or all y are equal.
    """
    from scipy import stats

    xs, ys = (np.asarray([math.nan if value is None else value for value in values], dtype=float) for values in (x, y))
    if not (np.isfinite(xs).all() and np.isfinite(ys).all() and len(xs)) or not (np.ptp(xs) and np.ptp(ys)):
        return None
    return float(stats.spearmanr(xs, ys).statistic)


def equivalence_p(values: Sequence[float], low: float | None, high: float | None) -> float:
    """Return p for the hypothesis that the mean is NOT inside (low, high): the larger p of two one-sided t-tests.

    A small p means that the mean lies inside. None is no bound. Raise ValueError below two values or without any bound.
    """
    return max(_tails(values, low, high))


def outside_p(values: Sequence[float], low: float | None, high: float | None) -> float:
    """Return p for the hypothesis that the mean is NOT outside (low, high).

    It is the smallest one-sided p, times their number. A small p means that the mean lies outside. It is below 0.05
    with two bounds exactly when the 95 % t-interval misses (low, high).
    """
    tails = _tails(values, low, high)
    return min(1.0, len(tails) * min(1 - p for p in tails))


def two_sided_p(values: Sequence[float]) -> float:
    """Return p of Student's t-test for a mean of 0. On paired differences, which must vary, it is the paired t-test."""
    from scipy.special import stdtr  # scipy.stats would double the time of `dsgd table`

    numbers = finite(values)
    numbers = numbers / np.abs(numbers).max()  # the squares of huge or tiny errors would overflow or vanish
    t = numbers.mean() / numbers.std(ddof=1) * math.sqrt(len(numbers))
    return float(2 * stdtr(len(numbers) - 1, -abs(t)))


def sign_test_p(wins: int, losses: int) -> float:
    """Return the two-sided p for pairs that either side is equally likely to win. Ties do not count."""
    from scipy import stats

    return float(stats.binomtest(wins, wins + losses).pvalue) if wins + losses else 1.0


def mean_within_seed(values: Sequence[float | None]) -> float | None:
    """Return the mean of one seed's runs; None if one has no value, since the others are no fair sample of them."""
    known = [value for value in values if value is not None]
    return fmean(known) if known and len(known) == len(values) else None


def holm(pvalues: Sequence[float]) -> list[float]:
    """Return Holm-adjusted p-values in the given order.

    The k-th smallest of m is multiplied by m - k + 1, made monotone, and limited to 1.

    >>> holm([0.01, 0.04, 0.03])
    [0.03, 0.06, 0.06]
    """
    p = np.asarray(pvalues, dtype=float)
    order = np.argsort(p, kind="stable")
    stepped = np.maximum.accumulate(p[order] * np.arange(len(p), 0, -1))
    adjusted = np.empty_like(p)
    adjusted[order] = np.minimum(stepped, 1.0)
    return [float(value) for value in adjusted]


def finite(values: Sequence[float]) -> Numbers:
    """Return `values` as an array. Raise ValueError if there are none, or if one is missing or not finite."""
    numbers = np.asarray([math.nan if value is None else value for value in values], dtype=float)
    if not len(numbers):
        raise InputError("statistics need at least one value")
    for place, number in enumerate(numbers):
        if not math.isfinite(number):
            raise InputError(f"statistics need finite numbers; value {place + 1} of {len(numbers)} is {number:g}")
    return numbers


def _inside_p(claim: Claim) -> float:
    if claim.exact:
        return 0.0 if claim.accepts(claim.values[0]) else 1.0
    return 1.0 if claim.incomplete else equivalence_p(claim.values, claim.low, claim.high)


def _outside_p(claim: Claim) -> float:
    if claim.exact:
        return 1.0 - _inside_p(claim)
    return 1.0 if claim.incomplete else outside_p(claim.values, claim.low, claim.high)


def _judged(claim: Claim, p_inside: float, p_outside: float) -> Judged:
    verdict: Verdict = "supported" if p_inside < LEVEL else "refuted" if p_outside < LEVEL else "inconclusive"
    interval = mean_over_seeds(claim.values, "study").interval
    tested = (None, None) if claim.incomplete or claim.exact else (p_inside, p_outside)
    return Judged(claim, interval, verdict, _margin(claim), *tested)


def _margin(claim: Claim) -> float | None:
    if not claim.values:
        return None
    estimate = math.fsum(claim.values) / len(claim.values)
    return min(abs(estimate - bound) for bound in (claim.low, claim.high) if bound is not None)


def _tails(values: Sequence[float], low: float | None, high: float | None) -> list[float]:
    """Return for each bound the one-sided p that the mean is on the accepted side of it."""
    from scipy import stats

    numbers = finite(values)
    if len(numbers) < 2:
        raise InputError("a test needs at least two values")
    if low is None and high is None:
        raise InputError("a test needs a lower bound, an upper bound, or both")
    error = numbers.std(ddof=1) / math.sqrt(len(numbers))
    if error == 0:
        raise InputError("a test needs values that vary; equal ones are compared with the bounds directly")
    above = [] if low is None else [(numbers.mean() - low) / error]
    below = [] if high is None else [(high - numbers.mean()) / error]
    return [float(stats.t.sf(t, len(numbers) - 1)) for t in above + below]


def _interval(values: Sequence[float], method: str | None, level: float = 0.95) -> Interval:
    if not values:
        return Interval(None, None, None, 0)
    if HUGE < max(map(abs, values)) < math.inf:  # as of a float64 run that explodes; the squares would overflow
        return _scaled(_interval([value / HUGE for value in values], method, level), HUGE)
    mean, count = fmean(values), len(values)
    if method is None or count == 1:
        return Interval(mean, None, None, count)
    numbers = finite(values)
    least, most = float(numbers.min()), float(numbers.max())
    # A study's instrument checks measure rounding itself.
    if math.isclose(least, most, rel_tol=0.0 if method == "study" else ROUNDING):
        return Interval(float(numbers[0]), float(numbers[0]), float(numbers[0]), count)
    if method == "range":
        return Interval(mean, least, most, count)
    if method == "std":
        return Interval(mean, mean - stdev(values), mean + stdev(values), count)
    limits = _bootstrap_limits if method == "study" and count >= BOOTSTRAP_FROM else _t_limits
    return Interval(mean, *limits(numbers, level), count)


def _scaled(interval: Interval, factor: float) -> Interval:
    """Multiply an interval by a factor. Its numbers stay so small that its width is finite."""
    most = sys.float_info.max / 2
    ends = (interval.estimate, interval.lo, interval.hi)
    estimate, lo, hi = (None if end is None else min(max(end * factor, -most), most) for end in ends)
    return Interval(estimate, lo, hi, interval.n)


def _t_limits(numbers: Numbers, level: float) -> tuple[float, float]:
    from scipy.special import stdtrit  # its import takes 0.3 s

    critical_t = stdtrit(len(numbers) - 1, (1 + level) / 2)
    reach = critical_t * numbers.std(ddof=1) / math.sqrt(len(numbers))
    return float(numbers.mean() - reach), float(numbers.mean() + reach)


def _bootstrap_limits(numbers: Numbers, level: float) -> tuple[float, float]:
    """Return BCa limits. The resamples are keyed by the values, so the same values always get the same limits.

    Use Student's limits if BCa has none, as for values that differ only by rounding.
    """
    from scipy import stats

    stream = rng.generator(0, "bootstrap", numbers.tobytes().hex())
    with np.errstate(invalid="ignore"), filtered_warnings("ignore", category=stats.DegenerateDataWarning):
        drawn = stats.bootstrap(
            (numbers,), np.mean, confidence_level=level, n_resamples=RESAMPLES, method="BCa", random_state=stream
        )
    limits = float(drawn.confidence_interval.low), float(drawn.confidence_interval.high)
    return limits if all(map(math.isfinite, limits)) else _t_limits(numbers, level)
