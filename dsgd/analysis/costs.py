"""The costs of a target as cells of a table: medians over seeds that keep the runs which miss it."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import chain
from statistics import fmean
from typing import TYPE_CHECKING, Any

from dsgd.analysis.outcomes import Outcome, goal_in_print, in_print, outcome
from dsgd.reports.digits import PLAIN, Unit, bytes_unit
from dsgd.reports.paper_table import Entry
from dsgd.result_columns import UNITS
from dsgd.targets import COSTS, Cost, Median, Target, median_of, target_of

if TYPE_CHECKING:
    from dsgd.analysis.histories import History

Targets = float | str | Sequence[float | str]
Seeds = Sequence[Sequence["History"]]  # the runs of each seed

SPENT = (*COSTS, *COSTS.values(), *UNITS)  # the names of what a target can cost
NAMES = {"step": "steps", **UNITS, "bytes_sent": "bytes"}
DIGITS = 3


def with_targets(
    runs: Sequence[History], measured: Sequence[str], targets: Targets, main: str, percent: bool | Sequence[str]
) -> list[Outcome]:
    """Return the quantities of a table with targets: the last values that are asked for, then each target's costs.

    Args:
        runs: The histories.
        measured: Names of costs, by default all that the runs have; and of other columns.
        targets: Values, or texts that name a column too.
        main: The column of a mere value, unless `measured` has one that is no cost.
        percent: As for `outcome`.
    """
    others = [outcome(runs, name, percent) for name in measured if name not in SPENT]
    there = [column for column in COSTS.values() if any(column in row for rows in runs for row in rows)]
    # A custom metric's column of that name would come later in a row.
    for unit in ("round", "tokens"):
        if all([*rows[0]][:2] == ["step", unit] for rows in runs if rows) and any(runs):
            there.insert(0, unit)
    costs = [outcome(runs, name) for name in [name for name in measured if name in SPENT] or there]
    found = [*others]
    for asked in [targets] if isinstance(targets, str) or not isinstance(targets, Sequence) else targets:
        target = target_of(others[0].column if others else main, asked, runs)
        goal = goal_in_print(target, "%" in str(asked) or outcome(runs, target.column, percent).percent)
        for cost in costs:
            name = NAMES.get(cost.column) or in_print(cost.column)
            found.append(replace(cost, name=name, quantity=replace(cost.quantity, better=-1), target=target, goal=goal))
    return found


def medians[Cell](cells: Mapping[Cell, Seeds], one: Outcome) -> dict[Cell, Median | None]:
    """Return the median cost over the seeds of each cell; None where a run has not measured it."""
    return {at: median_of([_mean_cost(runs, one) for runs in seeds]) for at, seeds in cells.items()}


def _mean_cost(runs: Sequence[History], one: Outcome) -> Cost | None:
    """Return the mean cost of one seed's runs. It is a lower limit if one of them has missed the target."""
    assert one.target, "only a target has a cost"
    costs = [cost for rows in runs if (cost := one.target.arrival(rows).cost(one.column))]
    if len(costs) < len(runs):
        return None
    return Cost(fmean(cost.value for cost in costs), all(cost.exact for cost in costs))


def reached_entries[Cell](cells: Mapping[Cell, Sequence[History]], target: Target) -> dict[Cell, Entry]:
    """Return for each cell how many of its runs have reached the target, and how many diverged."""
    entries = {}
    for at, runs in cells.items():
        arrivals = [target.arrival(rows) for rows in runs]
        lost = sum(one.diverged for one in arrivals)
        text = f"{sum(one.reached for one in arrivals)} of {len(runs)}{f', {lost} diverged' * bool(lost)}"
        entries[at] = Entry(text)
    return entries


def cost_entries[Cell](
    found: Mapping[Cell, Median | None], in_bytes: bool, intervals: bool, among: Sequence[Sequence[Cell]]
) -> tuple[Unit, dict[Cell, Entry]]:
    """Return the unit of a cost and its cells, with each group's lowest median marked, and those printed like it."""
    known = {at: median for at, median in found.items() if median}
    finite = [median.estimate.value for median in known.values() if median.estimate.value < math.inf]
    # Costs differ by orders of magnitude. In the unit of the least one none begins with zeros.
    unit = bytes_unit([min(filter(None, finite), default=0.0)]) if in_bytes else PLAIN
    entries = {at: _entry(median, unit, intervals) if median else Entry("–") for at, median in found.items()}
    for group in among:
        estimates = {at: known[at].estimate for at in group if at in known}
        # A censored median below the least exact one may or may not be the best, so then none is marked.
        least = min((cost.value for cost in estimates.values()), default=None)
        exact = {at: cost.value for at, cost in estimates.items() if cost.exact}
        top = float(_rounded(least / unit.size)) if least is not None and least in exact.values() else None
        best = [at for at, value in exact.items() if float(_rounded(value / unit.size)) == top]
        if len(best) < len(group):
            entries |= {at: replace(entries[at], best=True) for at in best}
    return unit, entries


def _entry(median: Median, unit: Unit, intervals: bool) -> Entry:
    value, lo, hi = (number / unit.size for number in (median.estimate.value, median.lo, median.hi))
    ends = (lo, hi) if intervals and median.runs > 1 else None
    if not median.estimate.exact:
        return Entry("never" if value == math.inf else f"≥ {_rounded(value, down=True)}", ends=ends)
    interval = f" [{_rounded(lo)}, {_rounded(hi)}]" if ends and lo < hi else ""
    return Entry(_rounded(value) + interval, value, ends=ends)


def _rounded(value: float, down: bool = False) -> str:
    """Format a cost with three digits, or all before the point. A lower limit is rounded down, to stay one."""
    if value == math.inf:
        return "∞"
    decimals = 0 if value.is_integer() else max(0, DIGITS - 1 - math.floor(math.log10(value)))
    return f"{math.floor(value * 10**decimals + 1e-9) / 10**decimals if down else value:.{decimals}f}"


def notes_on[Cell](seeds: Mapping[Cell, Seeds], costs: Sequence[Outcome], intervals: bool) -> list[str]:
    """Say what the costs of targets are, how fine they are measured, and what their marks mean."""
    cells = {at: [*chain(*runs)] for at, runs in seeds.items()}
    found = [median for one in costs for median in medians(seeds, one).values() if median]
    arrivals = [one.target.arrival(rows) for one in costs if one.target for runs in cells.values() for rows in runs]
    gap = max((one.row["step"] - one.before["step"] for one in arrivals if one.reached and one.before), default=0)
    late = f"; the one before is up to {gap} step{'s' * (gap > 1)} earlier" * bool(gap)
    levels = [median.level for median in found if median.runs > 1]
    level = f"{math.floor(100 * min(levels, default=0))} %{' or more' * (len({*levels}) > 1)}"
    notes = {
        f"A target counts from the first measurement at or beyond it{late}.": True,
        "Where the column's first measurement has reached the target, the cost is only an upper limit.": any(
            one.reached and one.before is None and one.row["step"] > 0 for one in arrivals
        ),
        "Costs are medians over all runs, also those that miss the target.": bool(levels),
        f"Brackets are intervals of the median by ranks, which cover {level}.": bool(levels) and intervals,
        "≥: runs that end without reaching the target decide the median, so it is at least this.": any(
            not median.estimate.exact and median.estimate.value < math.inf for median in found
        ),
        "A run that diverges never reaches the target.": any(one.diverged for one in arrivals),
    }
    return [note for note, needed in notes.items() if needed]


def plain_values(median: Median | None) -> dict[str, Any] | None:
    """Return a median for JSON: `median` is None unless it is exact, and so is each infinite number."""
    if median is None:
        return None
    least, exact = median.estimate.value, median.estimate.exact
    numbers = {"median": least if exact else math.inf, "at_least": least, "lo": median.lo, "hi": median.hi}
    return {name: None if value == math.inf else value for name, value in numbers.items()} | {"level": median.level}
