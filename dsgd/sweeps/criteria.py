"""The criteria of `dsgd.tune`: a column's last or best value, the cost of a target, or a function of a history."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from statistics import fmean
from typing import TYPE_CHECKING

from dsgd.analysis.histories import History
from dsgd.analysis.outcomes import outcome
from dsgd.errors import InputError, KnobError, bad_value
from dsgd.result_columns import BEST, HIGHER, LOWER, number_in
from dsgd.sweeps.tuning import KEPT, RATES, Choice, Scores, choose_rate, scores_of
from dsgd.targets import column_of

if TYPE_CHECKING:
    from dsgd.sweeps.results.results import Results
    from dsgd.targets import Target

Compared = str | Callable[[History], float | None]

ACCURACY, LOSS = "test_accuracy_mean_model", "test_loss_mean_model"


@dataclass(frozen=True)
class Criterion:
    """The number by which the values of a tuned setting are compared.

    Args:
        name: Its name in print.
        sign: 1 if higher is better, else -1.
        function: Returns it for a history; None for the last value of the column `name`, or the cost of a target.
        target: The target to reach.
        cost: The column that has the target's cost.
    """

    name: str
    sign: int
    function: Callable[[History], float | None] | None = None
    target: Target | None = None
    cost: str = ""

    def choice(self, runs: Results, room: int, setting: str = "lr", noisy: bool = True, kept: float = KEPT) -> Choice:
        """Choose among the runs of one arm; `room` learning rates may still be added. `choose_rate` has the rest."""
        failed = None
        if function := self.function:
            scores, worst = scores_of(runs, lambda rows: _signed(self.sign, function(rows)), setting), -math.inf
        elif target := self.target:
            # A rate has not failed by missing the target. It has if it falls back towards the untrained model.
            failed = choose_rate(*_last_scores(runs, target.column, target.sign, setting), kept=kept).failed
            costs = (number_in(row.get(self.cost)) or 0.0 for rows in runs.values() for row in rows)
            worst = -2 * max(costs, default=0.0)
            scores = scores_of(runs, lambda rows: _signed(LOWER, _cost_or_more(rows, target, self.cost)), setting)
        else:
            scores, worst = _last_scores(runs, self.name, self.sign, setting)
        if setting in RATES:
            return choose_rate(scores, worst, room, failed=failed, noisy=noisy, kept=kept)
        # Other settings need not grow unstable as they rise: only divergence fails, and it bars no neighbour.
        means = choose_rate(scores, worst).means
        failed = tuple(value for value in means if None in scores[value])
        return Choice(
            max((one for one in means if one not in failed), key=means.__getitem__, default=None), means, failed
        )

    def is_missing(self, runs: Results) -> bool:
        """Return True if the score is a column, and some runs have ended without diverging but none has it."""
        ended = [rows[-1] for rows in runs.values() if "diverged" not in rows[-1]]
        is_column = not (self.function or self.target)
        return is_column and bool(ended) and not any(self.name in row for row in ended)

    def missed(self, runs: Results) -> int:
        """Return the number of runs that have not reached the target; 0 without one."""
        return sum(not self.target.arrival(rows).reached for rows in runs.values()) if self.target else 0


def criterion_of(
    found: Results, maximize: Compared | None, minimize: Compared | None, by_loss: bool = False
) -> Criterion:
    """Return what the options of `dsgd.tune` ask for. Raise KnobError if the runs have not measured it.

    The default is the accuracy, or the loss if the runs have no accuracy or are judged `by_loss`.
    """
    columns = {name for rows in found.values() for row in rows for name in row if isinstance(row[name], int | float)}
    option, sign = ("maximize", HIGHER) if maximize else ("minimize", LOWER)
    if not (asked := maximize or minimize):
        return Criterion(ACCURACY, HIGHER) if ACCURACY in columns and not by_loss else Criterion(LOSS, LOWER)
    if callable(asked):
        name = getattr(asked, "__name__", "")
        return Criterion(name if name.isidentifier() else "score", sign, asked)
    if asked not in columns and not any(name.startswith("validation_") for name in columns):
        asked = asked.replace("validation_", "test_")  # tuning runs have the validation set as their test set
    if " until " in asked:
        try:
            one = outcome([*found.values()], asked)
        except InputError as error:
            raise KnobError(option, str(error)) from None
        return Criterion(asked, sign, target=one.target, cost=one.column)
    if (column := column_of(found.values(), asked)) in columns:
        return Criterion(column, sign)
    if (column := column_of(found.values(), asked.removeprefix(BEST))) in columns:
        return Criterion(BEST + column, sign, partial(_best_value, column, sign))
    raise bad_value(option, maximize or minimize, f"one of {', '.join(sorted(columns))}")


def _best_value(column: str, sign: int, rows: History) -> float | None:
    """Return the value of the model that `keep_best` would keep by this column."""
    values = [value for row in rows if (value := number_in(row.get(column))) is not None]
    return max(values, key=lambda value: sign * value, default=None)


def _last_scores(runs: Results, column: str, sign: int, setting: str) -> tuple[Scores, float]:
    def score(rows: History) -> float | None:
        return _signed(sign, rows[-1].get(column))

    starts = [one for rows in runs.values() if rows[0]["step"] == 0 and (one := score(rows[:1])) is not None]
    # A metric that is measured at the end only does not say what an untrained model scores. Then only divergence fails.
    return scores_of(runs, score, setting), fmean(starts) if starts else -math.inf


def _signed(sign: int, value: float | None) -> float | None:
    return None if value is None or not math.isfinite(value) else sign * float(value)


def _cost_or_more(rows: History, target: Target, column: str) -> float | None:
    """Return a target's cost. A run that misses it gets all it has spent, times 1 + the share of the way that is left.

    So rates that all miss the target are still ordered, by how close they come.
    """
    cost = target.arrival(rows).cost(column)
    if cost is None or cost.exact:
        return cost.value if cost else None
    values = [value for row in rows if (value := number_in(row.get(target.column))) is not None]
    ways = [target.sign * (target.value - value) for value in values]
    return cost.value * (1 + min(ways) / ways[0]) if ways else None
