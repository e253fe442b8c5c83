"""Curves over simulated seconds, on which the runs of one curve are not measured at the same places; and over bytes."""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import replace
from typing import TYPE_CHECKING

from dsgd.reports import measurements
from dsgd.reports.digits import bytes_unit
from dsgd.reports.measurements import AUTO, SPAN, UNBOUNDED, Points, in_words, is_wide, mean_curve, title, with_count
from dsgd.reports.plots import Series, traces
from dsgd.result_columns import MAIN_COLUMNS, Quantity, number_in
from dsgd.targets import SECONDS, quantity_in

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from dsgd.reports.figures import Figure
    from dsgd.targets import Row

BYTES = "bytes_sent"


def at_common_seconds(runs: Sequence[Sequence[Row]], column: str) -> Points:
    """Return every run's value at the seconds where the run that ends first was measured.

    A run counts with the line between its two nearest measurements, as it would be drawn alone. So the points end with
    the first run that ends, and none lies before a run's first measurement.
    """
    curves = [[(at, number_in(row[column])) for row, at in _timed(rows) if column in row] for rows in runs]
    measured = [curve for curve in curves if curve]
    if not measured:
        return []
    if len({tuple(at for at, _ in curve) for curve in curves}) == 1:
        return [(same[0][0], [value for _, value in same]) for same in zip(*curves, strict=True)]
    begin = max(curve[0][0] for curve in measured)
    shortest = min(measured, key=lambda curve: curve[-1][0])
    return [(at, [_between(curve, at) if curve else None for curve in curves]) for at, _ in shortest if at >= begin]


def _timed(rows: Sequence[Row]) -> list[tuple[Row, float]]:
    return [(row, at) for row in rows if (at := number_in(row.get(SECONDS))) is not None]


def _between(curve: Sequence[tuple[float, float | None]], at: float) -> float | None:
    after = bisect_left(curve, at, key=lambda point: point[0])
    (start, low), (end, high) = curve[after - 1], curve[after]
    if end == at:
        return high
    return None if low is None or high is None else low + (high - low) * (at - start) / (end - start)


def over_seconds(label: str, runs: Sequence[Sequence[Row]], column: str, quantity: Quantity = UNBOUNDED) -> Series:
    """Return the mean of a column over the simulated seconds as `over_seeds` does, without diverged runs."""
    ended = [rows for rows in runs if rows and "diverged" not in rows[-1]]
    points = at_common_seconds(ended, column)
    curve = mean_curve(with_count(label, runs, points), points, AUTO, quantity)
    return replace(curve, estimates=measurements.estimates_in(ended, column, SECONDS))


def end_far_apart(curves: Sequence[Series]) -> bool:
    """True if a linear x-axis would squeeze the shortest curve into its edge."""
    ends = [max(curve.x) for curve in curves if curve.x and max(curve.x) > 0]
    return bool(ends) and max(ends) >= SPAN * min(ends)


def seconds_label(networks: Sequence[str]) -> str:
    """Return the label of an axis of seconds, with the network if all runs have the same."""
    names = {*networks}
    return f"simulated seconds on {networks[0]}" if len(names) == 1 and networks[0] else "simulated seconds"


def cost_figures(curves: Mapping[str, Sequence[Sequence[Row]]], networks: Sequence[str]) -> list[Figure]:
    """Plot the main measurement over the simulated seconds and over the bytes, as far as the runs have these.

    Args:
        curves: The histories of each curve's runs, by its label.
        networks: The names of the runs' networks.
    """
    every = [rows for runs in curves.values() for rows in runs]
    drawn = {column.name: column for rows in every for column in measurements.columns(rows)}
    if (column := next((drawn[name] for name in MAIN_COLUMNS if name in drawn), None)) is None:
        return []
    axes = {}
    if SECONDS in drawn:
        found = [over_seconds(*one, column.name, quantity_in(every, column.name)) for one in curves.items()]
        axes["seconds"] = seconds_label(networks), found
    if any(row.get(BYTES) for rows in every for row in rows):
        unit = bytes_unit(number_in(row.get(BYTES)) for rows in every for row in rows)
        found = [measurements.over_seeds(runs, column, label, BYTES) for label, runs in curves.items()]
        found = [replace(curve, x=[sent / unit.size for sent in curve.x]) for curve in found]
        axes["bytes"] = unit.after("bytes sent by all replicas"), found
    averaged = any(len(runs) > 1 for runs in curves.values())
    figures = []
    for name, (xlabel, found) in axes.items():
        log = "x" * end_far_apart(found) + "y" * is_wide(column.quantity, found)
        head = f"{title(column.quantity)} over {name}"
        said = measurements.means_caption(found) if averaged else ""
        figures.append(traces(head, found, xlabel, in_words(column.quantity), said, logarithmic=log))
    return figures
