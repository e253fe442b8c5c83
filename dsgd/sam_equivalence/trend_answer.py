"""Put a trend into words, and answer the claim of Zhu et al. 2023 (arXiv 2306.02913) on the batch size.

They claim that D-SGD's regulariser does not decrease. Their experiments scale the learning rate linearly with the batch
size, so only such runs confirm or contradict that.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from itertools import pairwise

from dsgd.sam_equivalence.clauses import is_short, outcomes
from dsgd.sam_equivalence.comparison import BOTH_FAILED, DSGD_FAILED, RATIO, SHARPNESS_MARGIN, is_within
from dsgd.sam_equivalence.final_models import ratio_change
from dsgd.sam_equivalence.findings import CENTRALIZED_REGULARISER, REGULARISER, change_of, value_of
from dsgd.sam_equivalence.tables import hundredths, spanned
from dsgd.sam_equivalence.trends import BATCH, GAP, Trend, is_rate
from dsgd.statistics import Interval

LEAST_EXPONENT = -0.1  # an interval that contains 0 and stays above this shows no decrease
GROWS, STAYS, SHRINKS, DIPS = "grows", "does not shrink", "shrinks", "shrinks only between some values"
UNDECIDED, NO_EXPONENT = "has an undecided trend", "has no exponent"
VERDICTS = {GROWS: "confirms", STAYS: "confirms", SHRINKS: "contradicts", DIPS: "partly contradicts"}
UNTESTED, OPEN = "does not test", "does not decide"
CLAIM = "Zhu et al.'s claim that D-SGD's regulariser does not decrease"


def regulariser_topics(trends: Sequence[Trend], name: str) -> list[list[str]]:
    """Return one topic if both regularisers fit into a sentence with their exponents, and else one for each."""
    if not _has_points(trends):
        return []
    opening = _range(_fitted(trends))
    own = _outcomes(trends, f"{name}'s regulariser ", _own_direction, _exponents(REGULARISER, "exponent "))
    own = [f"{opening}, {clause}" for clause in own]
    subject = "centralized SGD's "
    centralized = _outcomes(trends, subject, _centralized_direction, _exponents(CENTRALIZED_REGULARISER))
    if not centralized:
        return [own]
    if is_short(both := f"{own[0]}, and {centralized[0]}"):
        return [[both]]
    return [own, [clause.replace(subject, f"{subject}regulariser ", 1) for clause in centralized]]


def _fitted(trends: Sequence[Trend]) -> list[Trend]:
    return [trend.fitted if trend.power().n else trend for trend in trends]


def _has_points(trends: Sequence[Trend]) -> bool:
    return any(arm.course.get("share") for trend in trends for arm in trend.arms)


def _outcomes(
    trends: Sequence[Trend], subject: str, phrase: Callable[[Trend], str], value: Callable[[Sequence[Trend]], str]
) -> list[str]:
    def with_subject(trend: Trend) -> str:
        return subject + phrase(trend) if phrase(trend) else ""

    places = [trend.place for trend in trends]
    return outcomes([*zip(places, trends, strict=True)], places, with_subject, value, subject)


def _exponents(name: str, label: str = "") -> Callable[[Sequence[Trend]], str]:
    def text(trends: Sequence[Trend]) -> str:
        powers = [trend.power(name) for trend in trends]
        if not powers[0].n:
            return "no seed has trained with a positive one throughout"
        seeds = max(arm.seeds for arm in trends[0].arms)
        of_some = f", from {powers[0].n} of {seeds} seeds" if len(trends) == 1 and powers[0].n < seeds else ""
        return f"{label}{spanned(powers, hundredths)}{of_some}"

    return text


def _range(trends: Sequence[Trend]) -> str:
    """Name the ends of the axis, and what changes along with it or is held fixed."""
    axis = trends[0].axis
    ends = {(trend.positions[0], trend.positions[-1]) for trend in trends}
    text = f"as {'the ' if axis in (BATCH, GAP) else ''}{axis} grows"
    if len(ends) == 1:
        first, last = (f"{end:.3g}" if isinstance(end, float) else end for end in ends.pop())
        text += f" from {first} to {last}"
    beside = []
    batches = {(trend.arms[0].batch, trend.arms[-1].batch) for trend in trends}
    if axis != BATCH and any(first != last for first, last in batches):
        beside.append("total batch size {} to {}".format(*batches.pop()) if len(batches) == 1 else "varying batch size")
    rates = {(trend.arms[0].lr, trend.arms[-1].lr) for trend in trends}
    if _follows_rate(trends):
        beside.append("learning rate {:.3g} to {:.3g}".format(*rates.pop()) if len(rates) == 1 else "varying rates")
    elif axis == BATCH:
        beside.append("fixed learning rate")
    return f"{text} ({', '.join(beside)})" if beside else text


def _follows_rate(trends: Sequence[Trend]) -> bool:
    """True if the learning rate changes along an axis that is not the learning rate itself."""
    for trend in trends:
        rates = [arm.lr for arm in trend.arms]
        if len({*rates}) > 1 and not is_rate(trend.axis) and rates != [*trend.positions]:
            return True
    return False


def _direction(exponent: Interval) -> str:
    """Say in which direction a regulariser moves, by the confidence interval of its exponent."""
    if not exponent.n:
        return NO_EXPONENT
    if exponent.lo is None or exponent.hi is None:
        return UNDECIDED
    if round(exponent.lo, 2) > 0:  # as it is printed
        return GROWS
    if round(exponent.hi, 2) < 0:
        return SHRINKS
    return STAYS if exponent.lo > LEAST_EXPONENT else UNDECIDED


def _own_direction(trend: Trend) -> str:
    """Return the direction of the exponent, unless that hides a decrease between two neighbouring values."""
    direction, arms = _direction(trend.power()), trend.fitted.arms
    if len(arms) < 3 or direction in (SHRINKS, NO_EXPONENT):
        return direction
    dips = any(change_of(ratio_change(*pair, REGULARISER)) < 0 for pair in pairwise(arms))
    return DIPS if dips else direction


def _centralized_direction(trend: Trend) -> str:
    return _direction(trend.power(CENTRALIZED_REGULARISER)) if trend.changes_centralized else ""


def claim_topic(trends: Sequence[Trend]) -> list[str]:
    """Return the verdict on the paper's claim; none for another axis than the total batch size."""
    if trends[0].axis != BATCH or not _has_points(trends):
        return []
    verdicts = {*map(_verdict, trends)}
    if len(verdicts) > 1:
        clauses = _outcomes(trends, "this ", lambda trend: f"{_verdict(trend)} it", lambda _: "")
        return [f"Zhu et al. claim no decrease under linear learning-rate scaling: {clause}" for clause in clauses]
    (verdict,) = verdicts
    if verdict == UNTESTED and any(map(_scales_linearly, trends)):
        return [f"this {verdict} {CLAIM}, which is about plain SGD (optimizer=sgd, without momentum)"]
    if verdict == UNTESTED:
        return [f"this {verdict} {CLAIM}, because they scale the learning rate linearly (--rate scaled)"]
    if verdict == VERDICTS[SHRINKS]:
        return [f"under their protocol this {verdict} {CLAIM}, unless larger batches have only converged further"]
    lacks_contrast = any(_centralized_direction(trend) not in ("", SHRINKS) for trend in trends)
    if verdict == VERDICTS[GROWS] and lacks_contrast:
        return [f"this {verdict} {CLAIM}, but centralized SGD's is not shown to decrease either"]
    return [f"this {verdict} {CLAIM}, under their protocol of linear learning-rate scaling"]


def _scales_linearly(trend: Trend) -> bool:
    return math.isclose(trend.rate_exponent, 1.0)


def _verdict(trend: Trend) -> str:
    if not (_scales_linearly(trend) and trend.arms[0].is_plain_sgd):
        return UNTESTED
    # The claim is about models that train.
    if any(arm.generalisation in (DSGD_FAILED, BOTH_FAILED, "diverged") for arm in trend.arms):
        return OPEN
    return VERDICTS.get(_own_direction(trend), OPEN)


def ratio_topic(trends: Sequence[Trend], name: str) -> list[str]:
    """Say how D-SGD's sharpness relative to centralized training's changes along the axis."""

    def ends(some: Sequence[Trend]) -> str:
        ratios = [value_of(arm, RATIO).estimate for arm in some[0].arms]
        return f"from {ratios[0]:.2f} to {ratios[-1]:.2f}" if len(some) == 1 else ""

    said = _range(_fitted(trends)) if _has_points(trends) else ""  # by the sentence on the regularisers
    judged = [trend.keeping(lambda arm: arm.flatness != "unknown" and value_of(arm, RATIO).n > 0) for trend in trends]
    trends = [trend for trend in judged if len({*trend.positions}) > 1]
    if not trends:
        return []
    opening = "over that range" if _range(trends) == said else _range(trends)
    caveat = ", and the learning rate alone may cause these trends" if _follows_rate(trends) else ""
    clauses = _outcomes(trends, f"{name}'s sharpness ratio ", _ratio_direction, ends)
    return [f"{opening}, {clause}{caveat}" for clause in clauses]


def _ratio_direction(trend: Trend) -> str:
    arms = trend.arms
    if all(is_within(value_of(arm, RATIO), 1 / SHARPNESS_MARGIN, SHARPNESS_MARGIN) for arm in arms):
        return "stays near 1"
    changes = {change_of(ratio_change(*pair)) for pair in pairwise(arms)}
    if {-1, 1} <= changes:
        return "both falls and rises"
    return {-1: "falls", 0: UNDECIDED, 1: "rises"}[change_of(ratio_change(arms[0], arms[-1]))]
