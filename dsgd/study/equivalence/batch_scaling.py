"""Answer the claim of Zhu et al. 2023 (arXiv 2306.02913) on batch size: D-SGD's regulariser does not decrease.

Their experiments scale the learning rate linearly with the batch size, so only such runs confirm or contradict it.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from itertools import pairwise

from dsgd.study.equivalence.clauses import IN_THE_TABLE, grouped, joined, outcomes
from dsgd.study.equivalence.comparison import BOTH_FAILED, DSGD_FAILED, RATIO, SHARPNESS_MARGIN, is_within
from dsgd.study.equivalence.final_models import ratio_change
from dsgd.study.equivalence.findings import CENTRALIZED_POWER, Arm, change_of, value_of
from dsgd.study.equivalence.tables import batches_of, common_reference, hundredths, rate_exponent, scale_of, setting_of

LEAST_EXPONENT = -0.1  # an interval that contains 0 and stays above this shows no decrease
GROWS, STAYS, SHRINKS, DIPS = "grows", "does not shrink", "shrinks", "shrinks only between some sizes"
UNCLEAR = "may rise or fall"
VERDICTS = {GROWS: "confirms", STAYS: "confirms", SHRINKS: "contradicts", DIPS: "partly contradicts"}
UNTESTED, OPEN = "does not test", "does not decide"
CLAIM = "claim that D-SGD's regulariser does not decrease"
NO_EXPONENT = "the claim on batch size stays open: no seed has a positive regulariser at every batch size"


def scaling_topics(arms: Sequence[Arm]) -> list[list[str]]:
    """Return the clauses on both regularisers, on the paper's claim and on the flattening."""
    # The first arm of a setting stands for it: all of its arms have the same exponents.
    settings = [series[0] for series in grouped(arms, setting_of).values()]
    return [clauses(settings, arms) for clauses in (_regularisers, _claim, _flattening)]


def _regularisers(settings: Sequence[Arm], arms: Sequence[Arm]) -> list[str]:
    own = grouped(settings, lambda arm: _dsgd_trend(batches_of(arm, arms)))
    own_trends = [outcomes(own, settings, _exponent("power", "exponent ")), outcomes(own, settings), IN_THE_TABLE]
    clauses = [f"{_span(settings, arms)}, D-SGD's regulariser {trend}" for trend in own_trends]
    if not any(value_of(arm, CENTRALIZED_POWER).n for arm in settings):  # a note gives the reason
        return clauses

    centralized = grouped(settings, lambda arm: _trend(arm, CENTRALIZED_POWER))
    trends = [outcomes(centralized, settings, _exponent(CENTRALIZED_POWER)), outcomes(centralized, settings)]
    return joined(clauses, [f"centralized SGD's {trend}" for trend in (*trends, "is tabulated")])


def _span(settings: Sequence[Arm], arms: Sequence[Arm]) -> str:
    """Name the smallest and the largest batch size, with their learning rates."""
    first, *_, last = batches_of(settings[0], arms)
    span = f"from batch size {first.batch} to {last.batch}"
    if len({(arm.batch, arm.lr) for arm in arms}) * len(settings) > len(arms):
        return f"{span} ({'varying' if _rate_varies(arms) else 'fixed'} learning rates)"
    if not _rate_varies(arms):
        return f"{span} (learning rate fixed at {first.lr:.3g})"
    return f"from batch size {first.batch} (learning rate {first.lr:.3g}) to {last.batch} (rate {last.lr:.3g})"


def _rate_varies(arms: Sequence[Arm]) -> bool:
    return any(rate_exponent(arm, arms) for arm in arms)


def _exponent(name: str, label: str = "") -> Callable[[Arm], str]:
    return lambda arm: f"{label}{hundredths(value_of(arm, name))}"


def _trend(arm: Arm, name: str) -> str:
    """Say in which direction a regulariser moves, by the confidence interval of its exponent."""
    exponent = value_of(arm, name)
    if exponent.lo is None or exponent.hi is None:
        return UNCLEAR
    if exponent.lo > 0:
        return GROWS
    if exponent.hi < 0:
        return SHRINKS
    return STAYS if exponent.lo > LEAST_EXPONENT else UNCLEAR


def _dsgd_trend(series: Sequence[Arm]) -> str:
    """Return the trend of the exponent, unless that hides a decrease between two neighbouring batch sizes."""
    trend = _trend(series[0], "power")
    if len(series) == 2 or trend == SHRINKS:
        return trend
    dips = any(change_of(ratio_change(*pair, "regulariser")) < 0 for pair in pairwise(series))
    return DIPS if dips else trend


def _claim(settings: Sequence[Arm], arms: Sequence[Arm]) -> list[str]:
    groups = grouped(settings, lambda arm: _verdict(batches_of(arm, arms)))
    if len(groups) > 1:
        verdicts = outcomes({f"{verdict} it": some for verdict, some in groups.items()}, settings)
        return [
            f"Zhu et al. claim no decrease under linear learning-rate scaling: this {verdicts}",
            f"the outcome of Zhu et al.'s {CLAIM} under linear learning-rate scaling {IN_THE_TABLE}",
        ]
    (verdict,) = groups
    if verdict == UNTESTED:
        return [f"this {verdict} Zhu et al.'s {CLAIM}, because they scale the learning rate linearly (--rate scaled)"]
    return [f"this {verdict} Zhu et al.'s {CLAIM}, under their protocol of linear learning-rate scaling"]


def _verdict(series: Sequence[Arm]) -> str:
    if not math.isclose(rate_exponent(series[0], series), 1.0):
        return UNTESTED
    if any(arm.generalisation in (DSGD_FAILED, BOTH_FAILED) for arm in series):  # the claim is about models that train
        return OPEN
    return VERDICTS.get(_dsgd_trend(series), OPEN)


def _flattening(settings: Sequence[Arm], arms: Sequence[Arm]) -> list[str]:
    def ratios(arm: Arm) -> str:
        first, *_, last = (hundredths(value_of(end, RATIO)) for end in batches_of(arm, arms))
        return f"from {first} to {last} times as sharp as {common_reference(arms)}"

    groups = grouped(settings, lambda arm: _flattening_trend(batches_of(arm, arms)))
    trends = [outcomes(groups, settings), IN_THE_TABLE]
    if all(value_of(arm, RATIO).n for arm in arms):
        trends.insert(0, outcomes(groups, settings, ratios))
    caveat = ", though any trend may come from the learning rate" if _rate_varies(arms) else ""
    return [f"D-SGD's flattening{scale_of(arms)} {trend}{caveat}" for trend in trends]


def _flattening_trend(series: Sequence[Arm]) -> str:
    """Say how D-SGD's sharpness relative to centralized training's changes from the first batch size to the last."""
    first, last = series[0], series[-1]
    change = ratio_change(first, last)
    if not change.n:
        return "is unknown"
    if all(is_within(value_of(arm, RATIO), 1 / SHARPNESS_MARGIN, SHARPNESS_MARGIN) for arm in series):
        return "is negligible throughout"
    if all(arm.flatness == "sharper" for arm in series):
        return "is absent"
    if change_of(change) < 0 and last.flatness == "flatter":
        return "grows"
    if change_of(change) > 0 and first.flatness == "flatter":
        return "weakens"
    return "has no clear trend"
