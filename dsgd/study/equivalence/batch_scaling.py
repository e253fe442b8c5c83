"""Answer the claim of Zhu et al. 2023 (arXiv 2306.02913) on batch size: D-SGD's regulariser does not decrease.

Their experiments scale the learning rate linearly with the batch size, so only such runs confirm or contradict it.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from itertools import pairwise

from dsgd.study.equivalence.clauses import IN_THE_TABLE, grouped, is_short, numbered, outcomes
from dsgd.study.equivalence.comparison import BOTH_FAILED, DSGD_FAILED, RATIO, SHARPNESS_MARGIN, is_within
from dsgd.study.equivalence.final_models import ratio_change
from dsgd.study.equivalence.findings import CENTRALIZED_POWER, Arm, change_of, value_of
from dsgd.study.equivalence.tables import (
    batches_of,
    common_rates,
    common_reference,
    hundredths,
    rate_exponent,
    scale_of,
    setting_of,
)

LEAST_EXPONENT = -0.1  # an interval that contains 0 and stays above this shows no decrease
GROWS, STAYS, SHRINKS, DIPS = "grows", "does not shrink", "shrinks", "shrinks only between some sizes"
UNCLEAR = "may rise or fall"
VERDICTS = {GROWS: "confirms", STAYS: "confirms", SHRINKS: "contradicts", DIPS: "partly contradicts"}
UNTESTED, OPEN = "does not test", "does not decide"
CLAIM = "Zhu et al.'s claim that D-SGD's regulariser does not decrease"


def scaling_topics(arms: Sequence[Arm]) -> list[list[str]]:
    """Return the clauses on both regularisers, on the paper's claim and on the flattening."""
    # The first arm of a setting stands for it: all of its arms have the same exponents.
    firsts = [series[0] for series in grouped(arms, setting_of).values()]
    return [*_regularisers(firsts, arms), _claim(firsts, arms), _flattening(firsts, arms)]


def no_exponent(arms: Sequence[Arm]) -> list[str]:
    """Say why no setting has a scaling exponent."""
    clauses = [f"{_batch_range(arms)}, no seed has a positive regulariser throughout, so there is no exponent"]
    if lost := sorted({int(arm.batch) for arm in arms if not arm.seeds}):
        advice = f"divergence leaves no exponent: repeat without {numbered('batch size', lost)}"
        clauses = [f"{_batch_range(arms)}, {advice}", advice]
    return clauses


def _regularisers(firsts: Sequence[Arm], arms: Sequence[Arm]) -> list[list[str]]:
    """Return one topic if both regularisers fit into a sentence with their exponents, and else one for each."""
    by_trend = grouped(firsts, lambda arm: _dsgd_trend(batches_of(arm, arms)))
    trends = [outcomes(by_trend, firsts, _exponent("power", "exponent ")), outcomes(by_trend, firsts), IN_THE_TABLE]
    of_dsgd = [f"{_batch_range(arms)}, D-SGD's regulariser {trend}" for trend in trends]
    measured = [arm for arm in firsts if value_of(arm, CENTRALIZED_POWER).n]
    if not measured:  # a note gives the reason
        return [of_dsgd]

    by_trend = grouped(measured, lambda arm: _trend(arm, CENTRALIZED_POWER))
    trends = [outcomes(by_trend, firsts, _exponent(CENTRALIZED_POWER)), outcomes(by_trend, firsts), IN_THE_TABLE]
    both = f"{of_dsgd[0]}, and centralized SGD's {trends[0]}"
    if is_short(both):
        return [[both]]
    return [of_dsgd, [f"centralized SGD's regulariser {trend}" for trend in trends]]


def _batch_range(arms: Sequence[Arm]) -> str:
    """Name the smallest and the largest batch size, with their learning rates."""
    first, *_, last = batches_of(arms[0], arms)
    sizes = f"from total batch size {first.batch} to {last.batch}"
    if common_rates(arms) is None:
        rule = "varying" if _rate_varies(arms) else "fixed"
        return f"{sizes} ({rule} learning rates)"
    if not _rate_varies(arms):
        return f"{sizes} (learning rate fixed at {first.lr:.3g})"
    return f"from total batch size {first.batch} (learning rate {first.lr:.3g}) to {last.batch} (rate {last.lr:.3g})"


def _rate_varies(arms: Sequence[Arm]) -> bool:
    return any(rate_exponent(arm, arms) for arm in arms)


def _exponent(name: str, label: str = "") -> Callable[[Arm], str]:
    return lambda arm: f"{label}{hundredths(value_of(arm, name))}"


def _trend(arm: Arm, name: str) -> str:
    """Say in which direction a regulariser moves, by the confidence interval of its exponent."""
    exponent = value_of(arm, name)
    if exponent.lo is None or exponent.hi is None:
        return UNCLEAR
    if round(exponent.lo, 2) > 0:  # as it is printed
        return GROWS
    if round(exponent.hi, 2) < 0:
        return SHRINKS
    return STAYS if exponent.lo > LEAST_EXPONENT else UNCLEAR


def _dsgd_trend(series: Sequence[Arm]) -> str:
    """Return the trend of the exponent, unless that hides a decrease between two neighbouring batch sizes."""
    trend = _trend(series[0], "power")
    if len(series) == 2 or trend == SHRINKS:
        return trend
    dips = any(change_of(ratio_change(*pair, "regulariser")) < 0 for pair in pairwise(series))
    return DIPS if dips else trend


def _claim(firsts: Sequence[Arm], arms: Sequence[Arm]) -> list[str]:
    groups = grouped(firsts, lambda arm: _verdict(batches_of(arm, arms)))
    if len(groups) > 1:
        verdicts = outcomes({f"{verdict} it": some for verdict, some in groups.items()}, firsts)
        return [
            f"Zhu et al. claim no decrease under linear learning-rate scaling: this {verdicts}",
            f"the outcome of {CLAIM} differs between the settings",
        ]
    (verdict,) = groups
    if verdict == UNTESTED and any(_scales_linearly(arm, arms) for arm in firsts):
        return [f"this {verdict} {CLAIM}, which is about plain SGD (optimizer=sgd, without momentum)"]
    if verdict == UNTESTED:
        return [f"this {verdict} {CLAIM}, because they scale the learning rate linearly (--rate scaled)"]
    if verdict == VERDICTS[SHRINKS]:
        return [f"under their protocol this {verdict} {CLAIM}, unless larger batches have only converged further"]
    if verdict == VERDICTS[GROWS] and any(map(_lacks_contrast, firsts)):
        return [f"this {verdict} {CLAIM}, but centralized SGD's is not shown to decrease either"]
    return [f"this {verdict} {CLAIM}, under their protocol of linear learning-rate scaling"]


def _lacks_contrast(arm: Arm) -> bool:
    """Return True if centralized SGD's regulariser is measured, and is not shown to shrink."""
    return bool(value_of(arm, CENTRALIZED_POWER).n) and _trend(arm, CENTRALIZED_POWER) != SHRINKS


def _scales_linearly(arm: Arm, arms: Sequence[Arm]) -> bool:
    return math.isclose(rate_exponent(arm, arms), 1.0)


def _verdict(series: Sequence[Arm]) -> str:
    if not (_scales_linearly(series[0], series) and series[0].is_plain_sgd):
        return UNTESTED
    if any(arm.generalisation in (DSGD_FAILED, BOTH_FAILED) for arm in series):  # the claim is about models that train
        return OPEN
    return VERDICTS.get(_dsgd_trend(series), OPEN)


def _flattening(firsts: Sequence[Arm], arms: Sequence[Arm]) -> list[str]:
    def ratios(arm: Arm) -> str:
        first, *_, last = (hundredths(value_of(end, RATIO)) for end in batches_of(arm, arms))
        return f"from {first} to {last} times as sharp as {common_reference(arms)}"

    groups = grouped(firsts, lambda arm: _flattening_trend(batches_of(arm, arms)))
    trends = [outcomes(groups, firsts), IN_THE_TABLE]
    if all(value_of(arm, RATIO).n for arm in arms):
        trends.insert(0, outcomes(groups, firsts, ratios))
    caveat = ", and the learning rate alone may cause all these results" if _rate_varies(arms) else ""
    return [f"D-SGD's flattening{scale_of(arms)} {trend}{caveat}" for trend in trends]


def _flattening_trend(series: Sequence[Arm]) -> str:
    """Say how D-SGD's sharpness relative to centralized training's changes from the first batch size to the last."""
    first, last = series[0], series[-1]
    change = ratio_change(first, last)
    if not change.n:
        return "is unknown"
    if all(is_within(value_of(arm, RATIO), 1 / SHARPNESS_MARGIN, SHARPNESS_MARGIN) for arm in series):
        return "is negligible throughout"
    outcomes_by_size = {arm.flatness for arm in series}
    if "sharper" in outcomes_by_size and "flatter" not in outcomes_by_size:
        return "is absent"
    if change_of(change) < 0 and last.flatness == "flatter":
        return "grows"
    if change_of(change) > 0 and first.flatness == "flatter":
        return "weakens"
    return "has no clear trend"
