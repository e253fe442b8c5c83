"""Compare the cells of a table with a reference: differences paired by seed, with intervals and p-values."""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from dataclasses import dataclass, replace

from dsgd.reports.digits import Unit, printed_intervals
from dsgd.reports.paper_table import Entry
from dsgd.statistics import Interval, holm, mean_over_seeds, two_sided_p

BySeed = Mapping[Hashable, float | None]  # None for a seed whose run diverged or has no value

LEAST_P = 0.001  # a smaller p-value prints as an upper limit


@dataclass(frozen=True)
class Difference:
    """A mean paired difference.

    Attributes:
        interval: The mean with Student's 95 % interval, over the seeds at which both sides have a value.
        seeds: The number of seeds that both sides have trained.
        p: The Holm-corrected p-value of the paired t-test. It is None unless the differences vary.
    """

    interval: Interval
    seeds: int
    p: float | None = None


def paired_differences[Cell](pairs: Mapping[Cell, tuple[BySeed, BySeed]]) -> dict[Cell, Difference]:
    """Subtract the second values of each pair from the first. Holm's correction counts all tests of one call."""
    differences = {}
    p_values = {}
    for cell, (own, reference) in pairs.items():
        common = [(own[seed], reference[seed]) for seed in own if seed in reference]
        values = [first - second for first, second in common if first is not None and second is not None]
        interval = mean_over_seeds(values).interval
        differences[cell] = Difference(interval, len(common))
        if interval.half_width:
            p_values[cell] = two_sided_p(values)

    for cell, p in zip(p_values, holm([*p_values.values()]), strict=True):
        differences[cell] = replace(differences[cell], p=p)
    return differences


def difference_entries[Cell](differences: Mapping[Cell, Difference], unit: Unit, usual: int) -> dict[Cell, Entry]:
    """Return the cells of the differences that have a value. One that lacks the `usual` number of seeds says so."""
    numbers = {}
    for cell, difference in differences.items():
        interval = difference.interval
        if interval.estimate is not None:
            numbers[cell] = (interval.estimate / unit.size, (interval.half_width or 0.0) / unit.size)

    entries = {}
    for (cell, (mean, half)), text in zip(numbers.items(), printed_intervals([*numbers.values()]), strict=True):
        used, seeds = differences[cell].interval.n, differences[cell].seeds
        remark = ""
        if used < seeds:
            remark = f"{used} of {seeds}"
        elif seeds != usual:
            remark = f"{seeds} seeds"
        entries[cell] = Entry(text, mean, remark=remark, ends=(mean - half, mean + half) if used > 1 else None)
    return entries


def p_entries[Cell](differences: Mapping[Cell, Difference]) -> dict[Cell, Entry]:
    """Return the cells of the p-values."""
    return {cell: Entry(p_text(one.p), one.p) for cell, one in differences.items() if one.p is not None}


def p_text(p: float) -> str:
    """Format a p-value."""
    return f"< {LEAST_P}" if p < LEAST_P else f"{p:.3f}"
