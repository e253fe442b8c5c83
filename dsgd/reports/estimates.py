"""Plot named estimates with their intervals, one a row."""

from __future__ import annotations

from textwrap import fill
from typing import TYPE_CHECKING

from dsgd.reports.figures import COLOURS, INK, Figure, canvas, rendered
from dsgd.reports.formatting import symbols

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from dsgd.statistics import Interval

ROW, AROUND = 0.42, 0.9  # inches of a row, and of the axis with its label
LONGEST_LINE = 34  # characters of a row's name


def estimates(
    title: str, rows: Mapping[str, Interval], xlabel: str, caption: str = "", marks: Sequence[float] = (0.0,)
) -> Figure:
    """Plot each estimate as a point with its interval as a line, the first at the top.

    Args:
        title: The figure's title.
        rows: The intervals by their names. One without an estimate keeps its row, and is called not available.
        xlabel: The quantity.
        caption: A sentence below the figure.
        marks: The values to compare with, which are drawn as vertical lines.
    """
    with canvas(AROUND + ROW * len(rows)) as (drawing, axes):
        for mark in marks:
            axes.axvline(mark, color=INK, alpha=0.7, linewidth=1.0)
        names = []
        for place, (name, found) in enumerate(rows.items()):
            names.append(fill(symbols(name) + " (not available)" * (found.estimate is None), LONGEST_LINE))
            if found.lo is not None and found.hi is not None:
                axes.plot([found.lo, found.hi], [place, place], color=COLOURS[0], linewidth=2.0)
            if found.estimate is not None:
                axes.plot([found.estimate], [place], color=COLOURS[0], marker="o")
        axes.set_yticks(range(len(rows)), names)
        axes.set(xlabel=symbols(xlabel), ylim=(len(rows) - 0.5, -0.5))
        return rendered(drawing, title, caption)
