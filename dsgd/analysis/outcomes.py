"""The number by which a paper reports a run: a column's last value, or its value when a target is reached."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from itertools import chain
from typing import TYPE_CHECKING

from dsgd.errors import InputError
from dsgd.reports.far_seeds import FarSeed, far_seed
from dsgd.reports.measurements import in_words
from dsgd.reports.selection import AT_BEST
from dsgd.result_columns import BESIDE_METRICS, BEST, FULL_EPSILON, LOWER, UNITS, Quantity, number_in
from dsgd.result_columns import MAIN_COLUMNS as MAIN
from dsgd.targets import SECONDS, Target, check_curve, check_measured, quantity_in
from dsgd.targets import column_of as column_of

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping, Sequence

    from dsgd.analysis.arms import Arms
    from dsgd.analysis.histories import History

WHOSE = {"_mean_model": "", "_replicas_mean": " of replicas", "_replicas_worst": " of the worst replica"}
NO_METRICS = (*BESIDE_METRICS, *UNITS, "lr", "bytes_sent", SECONDS)
MOST_SHOWN = 3  # columns of a display
TARGET = re.compile(r"(\S+) +until +([^\s<>=]+) *([<>])= *(-?(?:\d+\.?\d*|\.\d+)(?:e[-+]?\d+)?) *(%?)")


@dataclass(frozen=True)
class Outcome:
    """One number for each run.

    Args:
        asked: The text by which the user named it.
        column: The column that has the number.
        name: Its name in print.
        quantity: Its direction, range and unit.
        percent: It is printed in per cent.
        target: The number is that of the first measurement which reaches this target, and not of the last one.
        goal: The target in print, if a table gives the median over all runs, and not the mean of those that reach it.
    """

    asked: str
    column: str
    name: str
    quantity: Quantity
    percent: bool = False
    target: Target | None = None
    goal: str = ""

    def of(self, rows: History) -> float | None:
        """Return a run's number; None if it diverged, has no such number, or never reached the target."""
        if diverged(rows):
            return None
        if target := self.target:
            reached = (row for row in rows if target.is_reached(number_in(row.get(target.column))))
            return number_in(next(reached, {}).get(self.column))
        return next((number_in(row[self.column]) for row in reversed(rows) if self.column in row), None)

    def far_seed(self, arms: Arms, runs: Sequence[int]) -> FarSeed | None:
        """Return the seed whose number is far from the others', among the runs of these numbers."""
        if self.target:
            return None
        seeds = [arms.settings[run].get("seed") for run in runs]
        return far_seed(self.column, seeds, [self.of(arms.histories[run]) for run in runs])

    def why_none(self, seeds: Collection[Sequence[History]]) -> str:
        """Say in a word or two why no seed has a number, given the runs of each."""
        if all(any(map(diverged, runs)) for runs in seeds):
            return "diverged"
        if target := self.target:
            runs = chain.from_iterable(seeds)
            measured = [rows for rows in runs if any(self.column in row and target.column in row for row in rows)]
            return "not reached" if measured else "–"
        return "–"


def outcome(runs: Collection[History], asked: str, percent: bool | Sequence[str] = False) -> Outcome:
    """Read a column's name, or "COLUMN until COLUMN >= VALUE". Raise InputError unless the runs have the columns."""
    percent = percent if isinstance(percent, bool) else [column_of(runs, name) for name in percent]

    def in_percent(column: str) -> bool:
        return quantity_in([*runs], column).unit == "share" if percent is True else column in (percent or ())

    check_columns(runs, [] if isinstance(percent, bool) else percent)
    if " until " not in str(asked):
        check_columns(runs, [column := column_of(runs, asked)])
        return Outcome(asked, column, in_print(column), quantity_in([*runs], column), in_percent(column))
    if not (found := TARGET.fullmatch(asked.strip())):
        raise InputError(f"got {asked!r}; expected a target such as 'step until test_accuracy_mean_model >= 0.9'")
    cost, column, relation, number, per_cent = found.groups()
    check_columns(runs, [cost := column_of(runs, cost), column := column_of(runs, column)])
    value, known = float(number) / (100 if per_cent else 1), quantity_in([*runs], column)
    if not known.least <= value <= known.most:
        raise InputError(f"got {asked!r}; expected a target from {known.least:g} to {known.most:g}, or one with %")
    costs = {"step": "steps", **UNITS}.get(cost, in_print(cost))
    quantity = quantity_in([*runs], cost)
    check_curve(runs, column)
    target = Target(column, 1 if relation == ">" else -1, value)
    name = f"{costs} to {goal_in_print(target, bool(per_cent) or in_percent(column))}"
    return Outcome(asked, cost, name, replace(quantity, better=quantity.better or LOWER), in_percent(cost), target)


def goal_in_print(target: Target, percent: bool) -> str:
    """Return a target for the head of a table, such as "test accuracy ≥ 80 %"."""
    shown = f"{100 * target.value:g} %" if percent else f"{target.value:g}"
    return f"{in_print(target.column)} {'≥' if target.sign > 0 else '≤'} {shown}"


def units_named(*asked: str) -> list[str]:
    """Return those of the columns `epoch`, `round` and `tokens` that these columns or targets need."""
    words = {word for text in asked for word in str(text).removeprefix(BEST).split()}
    return [unit for unit in UNITS if unit in words]


def diverged(rows: History) -> bool:
    """True if the run ended early because its numbers were not finite."""
    return bool(rows) and "diverged" in rows[-1]


def in_print(column: str) -> str:
    """Return a column's name for a figure; that of the mean model needs no addition."""
    if column == BEST + "step":
        return "best step"
    if column in (FULL_EPSILON, BEST + "epsilon"):
        return "full-length epsilon"
    if column.startswith(BEST):
        return in_print(column.removeprefix(BEST)) + AT_BEST
    for ending, whose in WHOSE.items():
        if column.endswith(ending):
            return in_words(column.removesuffix(ending)) + whose
    return in_words(column)


def with_printed_names(labels: Mapping[str, str], runs: Collection[History]) -> dict[str, str]:
    """Return the labels, with those whose key is a column, such as `test_loss`, also under its name in print."""
    printed = {}
    for key, label in labels.items():
        column = column_of(runs, key)
        if any(column in row for rows in runs for row in rows):
            printed[in_print(column)] = label
    return printed | dict(labels)


def main_column(runs: Collection[History]) -> str:
    """Return the column that most readers look at first: the mean model's accuracy, its loss, or another metric."""
    main = next((name for name in MAIN if any(name in row for rows in runs for row in rows)), None)
    return main or next(iter(measured_columns(runs)), MAIN[0])


def measured_columns(runs: Collection[History]) -> list[str]:
    """Return a few metrics that have numbers: the main ones and the consensus distance, or else the first ones."""
    names: dict[str, None] = {}
    for rows in runs:
        for row in rows:
            names |= {name: None for name in row if name not in names and number_in(row[name]) is not None}
    if main := [name for name in MAIN if name in names]:
        return [name for name in (*main[: MOST_SHOWN - 1], "consensus_distance") if name in names]
    return [name for name in names if name not in NO_METRICS][:MOST_SHOWN]


def check_columns(runs: Collection[History], columns: Sequence[str]) -> None:
    """Raise InputError, naming the columns that there are, unless the runs have each of them with numbers."""
    for column in columns:
        check_measured([*runs], column)
