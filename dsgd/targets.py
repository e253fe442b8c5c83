"""The steps, bytes and simulated seconds that runs need to reach a target, such as an accuracy of 80 %.

A run reaches a target at its first measurement at or beyond it; nothing is interpolated. A run that ends before is
censored: its cost is only known to be more than it has spent. A run that diverges never arrives. Both keep their rank
in the median over seeds, whereas a mean of the others would flatter a method that often fails.

>>> target = target_of("test_loss", 0.5)
>>> runs = [[{"step": 10, "test_loss": 0.9}, {"step": 20, "test_loss": loss}] for loss in (0.4, 0.5, 0.6)]
>>> arrivals = [target.arrival(rows) for rows in runs]
>>> print(*(one.steps for one in arrivals), sep=", ")
20, 20, ≥ 20
>>> print(median_of([one.steps for one in arrivals]))
20 [20, ∞] (2 of 3)
"""

from __future__ import annotations

import math
import re
import warnings
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from dsgd.errors import InputError, bad_value
from dsgd.glossary import Hint, rows_for
from dsgd.result_columns import (
    BESIDE_METRICS,
    BEST,
    HIGHER,
    LOWER,
    TRAINING_SECONDS,
    Quantity,
    has_estimates,
    number_in,
    quantity_of,
    splits_of,
)
from topologies.arguments import closest

Row = Mapping[str, Any]

SECONDS = "simulated_seconds"
COSTS = {"steps": "step", "bytes": "bytes_sent", "seconds": SECONDS}  # the columns of what a target costs
FLOAT32 = 1e-6  # relative; 324 of 360 correct are recorded as 0.89999998, and have reached 0.9
LEVEL = 0.95
OF_TWIN = re.compile(r"(.+_)(?:generalization_gap|perplexity)")  # each evaluated twin has one of these columns
WRITTEN = re.compile(r"(?:([^\s<>=]+) *([<>]?)= *)?(-?(?:\d+\.?\d*|\.\d+)(?:e[-+]?\d+)?) *(%?)")


@dataclass(frozen=True)
class Cost:
    """The steps, bytes or seconds to a target: `value` if `exact`, else at least that; infinite after divergence."""

    value: float
    exact: bool = True

    def __str__(self) -> str:
        return "never" if self.value == math.inf else f"{'≥ ' * (not self.exact)}{_short(self.value)}"


@dataclass(frozen=True, repr=False)
class Arrival:
    """One run's arrival at a target, or its failure to reach it.

    Args:
        reached: It has reached the target, and has not diverged.
        diverged: It has ended early because its numbers were not finite.
        row: The first measurement at or beyond the target; the last one if there is none.
        before: The measurement before that, which says how coarse the result is; None if there is none.
    """

    reached: bool
    diverged: bool
    row: Row
    before: Row | None = None

    def cost(self, column: str) -> Cost | None:
        """Return a column's value at the target; None if the run has not measured it."""
        if self.diverged:
            return Cost(math.inf, exact=False)
        value = number_in(self.row.get(column))
        return None if value is None else Cost(value, self.reached)

    @property
    def steps(self) -> Cost | None:
        return self.cost(COSTS["steps"])

    @property
    def bytes(self) -> Cost | None:
        """Return the bytes that all replicas have sent."""
        return self.cost(COSTS["bytes"])

    @property
    def seconds(self) -> Cost | None:
        """Return the simulated seconds; None for a run without a network."""
        return self.cost(COSTS["seconds"])

    def __repr__(self) -> str:
        if self.diverged:
            return "Arrival(diverged)"
        costs = [f"{cost} {name}" for name, column in COSTS.items() if (cost := self.cost(column))]
        earlier = f"; not yet at step {self.before['step']}" if self.reached and self.before else ""
        return f"Arrival({'not reached: ' * (not self.reached)}{', '.join(costs)}{earlier})"


@dataclass(frozen=True)
class Target:
    """A column's value to reach: at least `value` if `sign` is 1, at most if it is -1."""

    column: str
    sign: int
    value: float

    def is_reached(self, number: float | None) -> bool:
        return number is not None and self.sign * (number - self.value) >= -FLOAT32 * abs(self.value)

    def arrival(self, rows: Sequence[Row]) -> Arrival:
        """Return a run's first measurement that reaches the target, or else its last one."""
        measured = [row for row in rows if self.column in row]
        diverged = bool(rows) and "diverged" in rows[-1]
        first = next((i for i, row in enumerate(measured) if self.is_reached(number_in(row[self.column]))), None)
        if first is None or diverged:
            return Arrival(False, diverged, measured[-1] if measured else {})
        return Arrival(True, False, measured[first], measured[first - 1] if first else None)

    def __str__(self) -> str:
        return f"{self.column} {'>=' if self.sign == HIGHER else '<='} {self.value!r}"


@dataclass(frozen=True)
class Median:
    """The median cost over runs, with an interval between two of the costs. It assumes no distribution.

    Args:
        estimate: The median; only a lower limit if censored runs decide it.
        lo: The lower end of the interval.
        hi: Its upper end; infinite if that falls on a run which has not reached the target.
        level: The probability that the interval covers the true median: 95 % or more, but less below six runs.
        reached: The number of runs that have reached the target.
        runs: The number of all runs.
    """

    estimate: Cost
    lo: float
    hi: float
    level: float
    reached: int
    runs: int

    def __str__(self) -> str:
        ends = f" [{_short(self.lo)}, {_short(self.hi)}]" * (self.runs > 1 and self.estimate.exact)
        return f"{self.estimate}{ends} ({self.reached} of {self.runs})"


def median_of(costs: Sequence[Cost | None]) -> Median | None:
    """Return the median of one cost a run, censored ones included; None without runs, or if one has no such cost."""
    known = [cost for cost in costs if cost is not None]
    if not known or len(known) < len(costs):
        return None
    # Each true cost lies between these two, and so does each order statistic. That holds too where the runs are
    # censored at different values, as their seconds are.
    least = sorted(cost.value for cost in known)
    most = sorted(cost.value if cost.exact else math.inf for cost in known)
    runs = len(known)
    low, high = ((ordered[(runs - 1) // 2] + ordered[runs // 2]) / 2 for ordered in (least, most))
    outside = max((k for k in range(runs // 2) if _coverage(runs, k) >= LEVEL), default=0)
    estimate, reached = Cost(low, low == high < math.inf), sum(cost.exact for cost in known)
    return Median(estimate, least[outside], most[-1 - outside], _coverage(runs, outside), reached, runs)


def _coverage(runs: int, outside: int) -> float:
    """Return the probability that the median lies within the runs that are left without so many at each end."""
    return 1 - 2 * sum(math.comb(runs, k) for k in range(outside + 1)) / 2**runs


def target_of(column: str, value: float | str, runs: Sequence[Sequence[Row]] = ()) -> Target:
    """Return the target that a user means.

    Args:
        column: The measured column, unless `value` names one.
        value: A number, whose direction follows from the column's name; or a text such as "80%", ">= 0.8" or
            "test_loss_mean_model <= 0.5".
        runs: Histories, of which one must have the column.

    Raises:
        InputError: The value is no number or impossible, the direction is unknown, no run has the column, or one has
            only estimated it.
    """
    sign, number = 0, value
    if isinstance(value, str):
        text = value.strip()
        if not (found := WRITTEN.fullmatch(column + text if text.startswith(("<", ">")) else text)):
            raise bad_value("target", value, "a value such as 0.8 or 80%, or one as in 'test_loss_mean_model <= 0.5'")
        column, sign = found[1] or column, {">": HIGHER, "<": LOWER}.get(found[2], 0)
        number = float(found[3]) / (100 if found[4] else 1)
    if (finite := number_in(number)) is None:
        raise bad_value("target", value, "a finite number")
    if runs:
        check_measured(runs, column := column_of(runs, column))
    known = quantity_in(runs, column)
    if not known.least <= finite <= known.most:
        in_percent = ", or one with %" * (known.unit == "share")
        raise bad_value("target", value, f"a value of {column} from {known.least:g} to {known.most:g}{in_percent}")
    if not (sign := sign or known.better):
        wanted = f"'{column} >= {finite:g}' or '{column} <= {finite:g}', since its name does not say which is better"
        raise bad_value("target", value, wanted)
    check_curve(runs, column)
    return Target(column, sign, finite)


def check_curve(runs: Collection[Sequence[Row]], column: str) -> None:
    """Raise InputError if a run has only estimated a target's column. Warn if one has measured it only at the end."""
    for rows in runs:
        if has_estimates(rows, column) and _is_evaluated(rows[0], column):
            got = f"{column}, whose curve is an estimate on a sample"
            raise InputError(f"target: got {got}; expected an exact curve: {how_to_measure(rows, column)}")
    for rows in runs:
        if is_only_final(rows, column):
            finding = "was measured only at the end, so its cost is that of the whole run"
            warnings.warn(f"target: {column} {finding}; {how_to_measure(rows, column)}", stacklevel=1)
            return


def _is_evaluated(row: Row, column: str) -> bool:
    """Return True for a column of `accuracy` or `token_loss`, and False for a custom one such as ema_test_accuracy."""
    if column.endswith(("_mean_model", "_replicas_mean", "_replicas_worst")):
        return True
    twins = [found[1] for name in row if (found := OF_TWIN.fullmatch(name))]
    return column.startswith(tuple(twins))


def is_only_final(rows: Sequence[Row], column: str) -> bool:
    """Return True if a run has left a column out of all evaluations but the last."""
    return len(rows) > 1 and column in rows[-1] and not any(column in row for row in rows[:-1])


def how_to_measure(rows: Sequence[Row], column: str) -> str:
    """Name the settings that give a run an exact curve of a column."""
    if not splits_of(column) or "test_loss_mean_model" not in rows[0]:
        return "set the metric's every"
    full = f"evaluation=full measure_every={rows[min(1, len(rows) - 1)]['step']}"
    return f"train with {full}, or more quickly with this column in the metric's parameter exact"


def quantity_in(runs: Sequence[Sequence[Row]], column: str) -> Quantity:
    """Return what is known of a column, without range and unit if a user's numbers of that name lie outside."""
    known = quantity_of(column)
    values = (value for rows in runs for row in rows if (value := number_in(row.get(column))) is not None)
    fits = all(known.least - FLOAT32 <= value <= known.most + FLOAT32 for value in values)
    return known if fits else Quantity(known.better)


def clipped(limit: float | None, quantity: Quantity) -> float | None:
    """Clip a confidence limit to a quantity's range. The true mean lies in it, so the coverage stays the same."""
    return None if limit is None else float(min(max(limit, quantity.least), quantity.most))


def column_of(runs: Collection[Sequence[Row]], name: str) -> str:
    """Return the column that a short name such as `test_accuracy` or `bytes` stands for, unless it is a column."""
    measured = (one for one in (name, f"{name}_mean_model") if any(one in row for rows in runs for row in rows))
    return next(measured, COSTS.get(name, name))


def did_you_mean(given: Any, names: Collection[str]) -> str:
    """Return a hint at the names that end with a wrong one, or else at its spelling or completion; else empty."""
    if not isinstance(given, str):
        return ""
    close = [name for name in names if name.endswith((f".{given}", f"_{given}"))]
    if not close and (misspelt := closest(given, names)):
        close = [misspelt]
    if not close:
        close = sorted(name for name in names if name.startswith(given))[:1]
    return f" (did you mean {' or '.join(close[:3])}?)" if close else ""


def column_hint(runs: Collection[Sequence[Row]], column: str) -> str:
    """Return a hint at the columns with numbers that a wrong name may mean."""
    names = {name for rows in runs for row in rows for name, one in row.items() if number_in(one) is not None}
    names |= {name.removesuffix("_mean_model") for name in names}
    for term in rows_for("columns", str(column)):
        if term.ours in (*names, "round", "seconds"):  # these two are derived on demand
            return str(Hint(term.ours, term.note))
    return did_you_mean(column, sorted(names))


def check_measured(runs: Sequence[Sequence[Row]], column: str) -> None:
    """Raise InputError, naming the columns that there are, unless a run has this one with numbers."""
    if any(number_in(row.get(column)) is not None for rows in runs for row in rows):
        return
    if column == "epoch":
        raise InputError("got 'epoch' for runs whose data dsgd cannot load, or that have none; expected step")
    if column == "round":
        raise InputError("got 'round' for runs whose rounds differ in length, or are not known; expected step")
    if column == "tokens":
        raise InputError("got 'tokens' for runs without a text that dsgd can load and count; expected step")
    if column == SECONDS:
        ways = "--network wan, in Python results.on('wan'), or Run(network='wan') before the training"
        wanted = f"{TRAINING_SECONDS} for the measured time, or a network to simulate them on: {ways}"
        raise InputError(f"got seconds for runs without a network; expected {wanted}")
    is_left_out = str(column).endswith("_replicas_worst") or str(column).startswith(BEST)
    if is_left_out and any(has_estimates(rows, str(column)) for rows in runs):
        remedy = "runs with evaluation=full, or with this column in the parameter exact of accuracy"
        raise InputError(f"got {column!r}, which light evaluations leave out; expected {remedy}")
    if str(column).startswith(BEST) and not any(BEST + "step" in row for rows in runs for row in rows):
        raise InputError(f"got {column!r}; expected final values of runs with keep_best or early_stopping")
    if any(isinstance(row.get(column), str) for rows in runs for row in rows):
        raise InputError(f"got {column!r}, which holds texts; expected numbers. For texts, print results.final(...)")
    names = {name for rows in runs for row in rows for name, one in row.items() if number_in(one) is not None}
    there = ", ".join(sorted(names - {*BESIDE_METRICS}))
    wanted = f"one of {there}" if there else "runs with metrics"
    raise InputError(f"got {column!r}{column_hint(runs, column)}, which no run has measured; expected {wanted}")


def _short(value: float) -> str:
    return "∞" if value == math.inf else f"{value:,.0f}" if abs(value) >= 1000 else f"{value:.4g}"
