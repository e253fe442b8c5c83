"""Turn the measurements of several runs into panels and tables for papers, with intervals over seeds."""

from __future__ import annotations

import warnings
from typing import TYPE_CHECKING, Any

from dsgd.errors import InputError
from dsgd.reports.formatting import written
from dsgd.reports.measurements import Column, in_words, is_wide, over_seeds
from dsgd.reports.pages import Table
from dsgd.reports.paper import Panel
from dsgd.reports.plots import Series
from dsgd.reports.settings import as_typed
from dsgd.statistics import t_interval
from dsgd.storage.run_record import BESIDE_METRICS, number_in

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from dsgd.study.histories import History
    from dsgd.study.keys import Key

WHOSE = {"_mean_model": "", "_replicas_mean": " of replicas", "_replicas_worst": " of the worst replica"}
REPEATED = ("seed",)  # settings over whose values means are taken
MOST_TICKS = 6  # with more values of a setting the axis has ticks of its own
MAIN = ("test_accuracy_mean_model", "perplexity_mean_model", "test_loss_mean_model", "train_loss_mean_model")

Group = dict[str, list[tuple[Any, "History"]]]  # runs with their value on the x-axis, by the name of their curve


def panel(results: Mapping[Key, History], column: str, x: str = "step") -> Panel:
    """Plot a column against `x`: the step, another column, or a setting in which the runs differ.

    Runs that differ in the seed alone become one curve, their mean with Student's 95 % interval. Against a setting the
    last values are plotted.

    Raises:
        InputError: No run has such a column or setting.
    """
    if any(x in dict(key.shown + key.settings) for key in results):
        check_columns(results, [column])
        return _over_setting(results, column, x)
    check_columns(results, [column] if x == "step" else [column, x])
    if lacking := sum(not any(x in row for row in rows) for rows in results.values() if rows):
        warnings.warn(f"x: got {x!r}, which {lacking} of {len(results)} runs lack; step shows all", stacklevel=2)
    series = [_over_column([rows for _, rows in runs], column, x, name) for name, runs in _curves(results).items()]
    return Panel(in_print(x), in_print(column), series, "y" * is_wide(column, series))


def _over_column(runs: Sequence[History], column: str, x: str, label: str) -> Series:
    curve = over_seeds(runs, Column(column, column, ""), label)
    if x == "step":
        return curve
    along = over_seeds(runs, Column(x, x, ""), label)
    at = dict(zip(along.x, along.y, strict=True))
    lo, hi = curve.lo or [None] * len(curve.x), curve.hi or [None] * len(curve.x)
    points = [(at.get(step), *ends) for step, *ends in zip(curve.x, curve.y, lo, hi, strict=True)]
    places, y, lo, hi = ([point[i] for point in points if point[0] is not None] for i in range(4))
    return Series(label, [place for place in places if place is not None], y, lo, hi)


def _over_setting(results: Mapping[Key, History], column: str, x: str) -> Panel:
    values = list(dict.fromkeys(value for key in results if (value := _settings(key, x).get(x)) is not None))
    numbers = [found for value in values if (found := number_in(value)) is not None]
    if named := len(numbers) < len(values):
        numbers = [float(i) for i in range(len(values))]
    order = sorted(zip(numbers, values, strict=True), key=lambda pair: pair[0])
    series = []
    for name, runs in _curves(results, x).items():
        ends = [[last(rows, column) for at, rows in runs if at == value] for _, value in order]
        means = [
            t_interval([y for y in found if y is not None]) if found and None not in found else None for found in ends
        ]
        y, lo, hi = (
            [None if mean is None else getattr(mean, part) for mean in means] for part in ("estimate", "lo", "hi")
        )
        series.append(Series(name, [at for at, _ in order], y, lo, hi))
    wide = "x" * (not named and min(numbers) > 0 and max(numbers) >= 10 * min(numbers))
    ticks = [as_typed(value) for value in values] if named else sorted(numbers) if len(values) <= MOST_TICKS else []
    return Panel(in_print(x), in_print(column), series, wide + "y" * is_wide(column, series), ticks)


def _curves(results: Mapping[Key, History], x: str = "") -> Group:
    """Return the runs of each curve, by the settings in which curves differ. Diverged runs are counted in its name."""
    found: Group = {}
    for key, rows in results.items():
        settings = _settings(key, x)
        found.setdefault(_name(settings, x), []).append((settings.get(x), rows))
    if len(found) > 1 and "" in found:
        found = {name or "default": runs for name, runs in found.items()}
    ended = {name: [(at, rows) for at, rows in runs if not diverged(rows)] for name, runs in found.items()}
    return {
        name if len(runs) == len(found[name]) else f"{name} ({len(runs)} of {len(found[name])})".strip(): runs
        for name, runs in ended.items()
        if runs
    }


def _settings(key: Key, x: str) -> dict[str, Any]:
    """Return a run's settings as they are shown, unless the x-axis is one that they leave out."""
    return dict(key.settings if x in dict(key.settings) and x not in dict(key.shown) else key.shown)


def _name(settings: Mapping[str, Any], x: str) -> str:
    """Return the name of a curve: its settings that are texts, and the others as `name = value`."""
    telling = {name: value for name, value in settings.items() if name not in (*REPEATED, x) and value is not None}
    return ", ".join(
        value if isinstance(value, str) else f"{name} = {as_typed(value)}" for name, value in telling.items()
    )


def diverged(rows: History) -> bool:
    """True if the run ended early because its numbers were not finite."""
    return bool(rows) and "diverged" in rows[-1]


def last(rows: History, column: str) -> float | None:
    """Return the last number in a column."""
    return next((number_in(row[column]) for row in reversed(rows) if column in row), None)


def in_print(column: str) -> str:
    """Return a column's name for a figure; that of the mean model needs no addition."""
    for ending, whose in WHOSE.items():
        if column.endswith(ending):
            return in_words(column.removesuffix(ending)) + whose
    return in_words(column)


def main_column(results: Mapping[Key, History]) -> str:
    """Return the column that most readers look at first: the mean model's accuracy, or else its loss."""
    return next((name for name in MAIN if any(name in row for rows in results.values() for row in rows)), MAIN[0])


def check_columns(results: Mapping[Key, History], columns: Sequence[str]) -> None:
    """Raise InputError, naming similar columns, unless the runs have each of them with numbers."""
    names = dict.fromkeys(
        name for rows in results.values() for row in rows for name, value in row.items() if number_in(value) is not None
    )
    for column in columns:
        if column not in names:
            there = ", ".join(sorted(set(names) - {*BESIDE_METRICS}))
            raise InputError(f"got {column!r}, which no run has measured; expected one of {there}")


def table(results: Mapping[Key, History], columns: Sequence[str]) -> Table:
    """Return the last values as means with their 95 % intervals, one row for the runs that differ in the seed alone."""
    check_columns(results, columns)
    names = dict.fromkeys(name for key in results for name, _ in key.shown if name not in REPEATED)
    groups: dict[tuple[Any, ...], list[History]] = {}
    for key, rows in results.items():
        groups.setdefault(tuple(dict(key.shown).get(name) for name in names), []).append(rows)
    lines: list[list[str | int]] = [
        [
            *("" if value is None else as_typed(value) for value in values),
            _counted(runs),
            *(_cell([rows for rows in runs if not diverged(rows)], name) for name in columns),
        ]
        for values, runs in groups.items()
    ]
    said = "Means over runs with their 95 % intervals (Student's). Diverged runs do not count."
    return Table("Results", [*names, "runs", *map(in_print, columns)], lines, said)


def _counted(runs: Sequence[History]) -> str | int:
    """Return the number of runs, and of how many if some diverged."""
    ended = sum(not diverged(rows) for rows in runs)
    return ended if ended == len(runs) else f"{ended} of {len(runs)}"


def _cell(runs: Sequence[History], column: str) -> str:
    """Format the mean with half the width of its interval, over the runs that have a number."""
    values = [value for rows in runs if (value := last(rows, column)) is not None]
    if not values:
        return "–"
    mean = t_interval(values)
    text = written({"estimate": mean.estimate, "ci": [mean.lo, mean.hi]})
    return f"{text['estimate']} ± {text['half_width']}" if text["half_width"] else text["estimate"]
