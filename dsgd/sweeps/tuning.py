"""The rule that chooses a learning rate, for `dsgd.tune` and for the studies.

The best rate often lies just below one that fails. On new seeds it then fails too, so the rule keeps one rate between
its choice and any failure. A best rate at an end of the grid may not be the best, so the rule asks for another one.

>>> scores = {0.1: [0.80], 0.2: [0.85], 0.4: [0.86], 0.8: [None]}  # None: the run diverged
>>> choose_rate(scores, untrained=0.1).rate
0.2
>>> choose_rate({0.1: [0.80], 0.2: [0.85]}, untrained=0.1, room=1).wanted
0.4
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from statistics import fmean

from dsgd.analysis.histories import History
from dsgd.errors import InputError
from dsgd.sweeps.results.results import Results

Scores = Mapping[float, Sequence[float | None]]

RATES = ("lr", "learning_rate", "learning_rate.lr")  # the settings that follow the rule above
WIDEST_MARGIN = 2.0  # a ratio of neighbouring rates; to step back further from a failure would give away too much
KEPT = 0.5  # a run has failed if it keeps less than this share of the best rate's gain over the untrained model


@dataclass(frozen=True)
class Choice:
    """The outcome of tuning one arm.

    Args:
        best: The rate with the highest score among those that may be taken; None if there is none.
        means: The mean score of each rate, ascending. A run that diverged counts as untrained.
        failed: The rates at which a run diverged or collapsed.
        wanted: The rate to train next; None if the tuning is done.
        confirmation: The scores and failures of the `skipped` rate and of the cautious one on further seeds, if tried.
    """

    best: float | None
    means: dict[float, float]
    failed: tuple[float, ...] = ()
    wanted: float | None = None
    confirmation: Choice | None = None

    @property
    def rate(self) -> float:
        """Return the chosen rate. Raise InputError if each one failed or lies next to one that did."""
        if self.best is None:
            tried = ", ".join(f"{rate:g}{' (failed)' * (rate in self.failed)}" for rate in self.means)
            raise InputError(f"lr: got {tried}; expected a learning rate that trains, with no failed one next to it")
        return self.best

    @property
    def skipped(self) -> float | None:
        """Return the best rate that has not failed, if it scores higher than the chosen one; else None."""
        if self.best is None:
            return None
        higher = [rate for rate, mean in self.means.items() if mean > self.means[self.best] and rate not in self.failed]
        return max(higher, key=self.means.__getitem__, default=None)

    @property
    def remark(self) -> str:
        """Say what limits the choice; empty if the best rate was taken from inside the grid."""
        rates, top = list(self.means), max(self.means, key=self.means.__getitem__)
        if self.best is None or len(rates) == 1:
            return ""
        if self.best in (rates[0], rates[-1]):
            return f"the learning rate {self.best:g} is at an end of those tried"
        if top == self.best:
            return ""
        reason = "fails on some seeds" if top in self.failed else "lies next to one that fails"
        return f"the learning rate {top:g} scores higher than {self.best:g}, but {reason}"


def choose_rate(
    scores: Scores,
    untrained: float,
    room: int = 0,
    margin: bool = True,
    failed: tuple[float, ...] | None = None,
    *,
    noisy: bool = True,
    kept: float = KEPT,
) -> Choice:
    """Choose the rate with the highest mean score that has no failed neighbour; of equal ones the lowest.

    A rate has failed if one of its runs diverged. It has also failed if a run ends with less than half of the best
    rate's gain over the untrained model, although a lower rate has more: such a run is not just slow.

    Args:
        scores: The final score of each run by its rate, higher being better; None if it diverged.
        untrained: The score of a model that has learnt nothing, such as the accuracy of chance. With -inf only runs
            that diverged have failed.
        room: The number of rates that may still be added. With 0 none is wanted.
        margin: False takes the highest mean, whatever failed. A single rate is always taken.
        failed: The rates that have failed, if another measurement than the scores decides that.
        noisy: False for runs without random steps, whose stable rates stay stable. Then a failure bars no neighbour.
        kept: The fraction of the best gain below which a run has failed, in place of a half.
    """
    rates = sorted(scores)
    means = {rate: fmean(untrained if one is None else one for one in scores[rate]) for rate in rates}
    failed = _failed(scores, means, untrained, kept) if failed is None else failed
    avoided = failed if margin and len(rates) > 1 else ()
    barred = {*avoided}
    if noisy:
        barred = {near for i, rate in enumerate(rates) if rate in avoided for near in rates[max(0, i - 1) : i + 2]}
    best = max((rate for rate in rates if rate not in barred), key=means.__getitem__, default=None)
    return Choice(best, means, failed, _wanted(means, failed, best) if room > 0 and len(rates) > 1 else None)


def scores_of(runs: Results, score: Callable[[History], float | None], setting: str = "lr") -> Scores:
    """Return the scores of one arm's runs by the tuned setting; None for runs that diverged."""
    by_rate = runs.groups(setting).items()
    return {lr: [None if "diverged" in rows[-1] else score(rows) for rows in some.values()] for (lr,), some in by_rate}


def _failed(scores: Scores, means: Mapping[float, float], untrained: float, kept: float) -> tuple[float, ...]:
    least = (1 - kept) * untrained + kept * max(means.values())
    learns = next((rate for rate, mean in means.items() if mean >= least and mean > untrained), math.inf)
    return tuple(rate for rate in means if any(one is None or (rate > learns and one < least) for one in scores[rate]))


def _wanted(means: Mapping[float, float], failed: Sequence[float], best: float | None) -> float | None:
    """Return a rate between a good one and a far failure, or beyond the end at which the best one lies."""
    rates = list(means)
    top = max((rate for rate in rates if rate not in failed), key=means.__getitem__, default=rates[-1])
    above = next((rate for rate in rates if rate > top), top)
    if above in failed and above > WIDEST_MARGIN * top:
        return _rounded(math.sqrt(top * above), above / top)
    if best in (None, rates[0]):
        return _rounded(rates[0] ** 2 / rates[1], rates[1] / rates[0])
    if best == rates[-1]:
        return _rounded(rates[-1] ** 2 / rates[-2], rates[-1] / rates[-2])
    return None


def _values_beyond(end: float, inner: float) -> list[float]:
    """Return the values that may extend a grid of any setting past `end`, whose neighbour is `inner`; the best first.

    >>> _values_beyond(8, 4), _values_beyond(1, 2), _values_beyond(0.0, 0.5), _values_beyond(0.9, 0.5)
    ([16], [], [], [1.6, 1.0, 0.98])
    """
    if min(end, inner) <= 0:
        found = [round(2 * end - inner, 12)] if end else []
    elif isinstance(end, int):
        found = [max(1, round(end**2 / inner))]
    else:
        found = [_rounded(end**2 / inner, max(end / inner, inner / end))]
    # A fraction ends at 1. A momentum only approaches it, so its distance from 1 shrinks by the last ratio.
    if 0 <= inner < end < 1 <= found[0]:
        found += [1.0, round(1 - _rounded((1 - end) ** 2 / (1 - inner), (1 - inner) / (1 - end)), 12)]
    return [value for value in found if (value - end) * (end - inner) > 0]


def _rounded(rate: float, ratio: float) -> float:
    """Round to two digits, or to more where neighbours with this ratio could not be told apart."""
    digits = max(2, 1 + math.ceil(-math.log10(ratio - 1)))
    return float(f"{rate:.{digits}g}")
